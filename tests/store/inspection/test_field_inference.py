"""A guess never turns amounts into times, or different texts into one number."""

import pytest

from store.inspection.field_inference import guess_field
from store.model.field_paths import FieldPath

SECONDS = [1_700_000_000, 1_700_001_000]
MILLIS = [one * 1000 for one in SECONDS]


@pytest.mark.parametrize(
    ("name", "values", "column_type"),
    [
        ("mem_used", SECONDS, "long"),
        ("disk_total", [2_000_000_000_000], "long"),
        ("created_at", SECONDS, "timestamp"),
        ("lastSeen", SECONDS, "timestamp"),
        ("T", [1_700_000_000_000], "timestamp"),
        *((name, SECONDS, "long") for name in ("rx", "v", "bytes_sent", "response_time", "messagesReceived")),
        *((name, SECONDS, "long") for name in ("total_time", "cpu_time_ns", "rows_updated", "time_to_first_byte")),
        *((name, SECONDS, "timestamp") for name in ("sent", "rx_time", "size_updated_at", "response_timestamp")),
        *((name, SECONDS, "timestamp") for name in ("request_time", "wait_start_time", "timeInSeconds", "sms_sent")),
        *((f"{name}_time", MILLIS, "timestamp") for name in ("sign_up", "pick_up", "wake_up", "delay_reported")),
        *((f"{name}_time", MILLIS, "timestamp") for name in ("counter_reset", "size_changed", "amount_due")),
        *((name, MILLIS, "timestamp") for name in ("time_to", "time_in", "time_to_ms")),
        *((name, MILLIS, "long") for name in ("up_time", "sysUpTime", "time_in_state", "total_blocked_time")),
        ("request_time", [1_300_000_000, 1_900_000_000], "long"),
        ("app", ["2.10", "2.1"], "string"),
        ("price", ["2.10", "2.20", "0", "0.00"], "double"),
    ],
)
def test_a_guess_follows_the_name_and_the_values(name, values, column_type):
    assert guess_field(FieldPath((name,)), values).column_type == column_type
