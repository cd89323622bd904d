"""`timesplit erase` fails if the bucket may still have the records."""

import pytest

from tests.timesplit.commands.test_erase_warnings import FINISHED_ERASURE
from timesplit.commands import erase


@pytest.mark.parametrize(
    ("fields", "code", "fact"),
    [
        ({"unknown_object_count": 0, "versioned_objects": []}, 0, "no records"),
        ({"unknown_object_count": 2}, 1, "--delete-unknown"),
        ({"unsearched_file_count": 3}, 0, "(3) were not searched"),
        ({"unsearched_file_count": 3}, 0, '"unsearched_file_count"'),
        ({"versioned_objects": ["s3://b/old"]}, 1, "s3://b/old"),
    ],
)
def test_the_exit_code_follows_the_objects_that_the_finished_erasure_reports(monkeypatch, capsys, fields, code, fact):
    def respond(_client, method, _path, **_):
        node = {"node_id": 1, "found": 0, "is_live": True, "left": []}
        erasure = FINISHED_ERASURE | {"is_over": False, "nodes": [node]}
        return erasure if method == "POST" else {"erasures": [{**erasure, "is_over": True, **fields}]}

    monkeypatch.setattr(erase.RetryingClient, "request_object", respond)
    for options in ([], ["--json"]):
        assert erase.command.main(["t", "--key", "k", *options], standalone_mode=False) == code
    assert fact in capsys.readouterr().out
