"""The machine sizing in the manual matches the measurements that it is computed from."""

from tests.support.markdown import DOCS, parse_table

CORE_SHARE = 0.6
CAPACITY = (DOCS / "operations" / "capacity.md").read_text()
PERFORMANCE = (DOCS / "performance.md").read_text()
PEAKS = "| Clients | Timesplit has | Peak, records/s | Kafka's peak |"
COSTS = "| Events | Bytes each | Ingest, µs | Seal | Pack and merge | CPU ratio | Disk ratio |"


def format_planned_rate(peak_rate: float, share: float = CORE_SHARE) -> str:
    """Format the share of a peak rate that a user should plan for, with two significant digits."""
    return f"{float(f'{round(peak_rate * share):.2g}'):,.0f}"


def test_the_rates_per_node_follow_from_the_peaks_of_the_mix() -> None:
    planned = parse_table(CAPACITY, "| Clients | Timesplit has | Records/s per node or worker |")
    assert [[*row.values()] for row in planned] == [
        [
            row["Clients"],
            row["Timesplit has"],
            format_planned_rate(float(row["Peak, records/s"].replace(",", "")), 0.25),
        ]
        for row in parse_table(PERFORMANCE, PEAKS)
    ]


def test_the_rates_per_core_follow_from_the_costs_of_realistic_events() -> None:
    costs = {row["Events"]: row for row in parse_table(PERFORMANCE, COSTS)}
    planned = parse_table(CAPACITY, "| Events | Bytes each | Events/s per core |")
    assert planned
    for row in planned:
        cost = costs[row["Events"]]
        cpu_us = sum(float(cost[step]) for step in ("Ingest, µs", "Seal", "Pack and merge"))
        assert row["Bytes each"] == cost["Bytes each"]
        assert row["Events/s per core"] == format_planned_rate(1e6 / cpu_us), row["Events"]
