"""The rules of exactness, against a model that lists the records of each cut and copy."""

from hypothesis import given
from hypothesis import strategies as st

from sharding.standbys.exactness import Extent, RoundFacts, find_due_cut, judge_round
from sharding.standbys.memos import SettledCut

IDS = st.sampled_from([b"a", b"b"])
EXTENTS = st.dictionaries(
    IDS, st.builds(Extent, st.lists(st.integers(0, 1), min_size=1, max_size=2), st.integers(0, 1))
)
OFFSETS = st.sampled_from([None, []])


def make_cut(extents, offsets):
    ends = {topic_id: extent.ends for topic_id, extent in extents.items()}
    return SettledCut(0, offsets, ends, {topic_id: extent.tick for topic_id, extent in extents.items()})


def list_items(extents, topic_ids):
    """Return every partition, record and tick of these topics."""
    items = set()
    for topic_id in extents.keys() & topic_ids:
        ends, tick = extents[topic_id]
        items |= {(topic_id, index, offset) for index, end in enumerate(ends) for offset in range(-1, end)}
        items |= {(topic_id, "tick", number) for number in range(tick)}
    return items


@given(EXTENTS, OFFSETS, EXTENTS, OFFSETS, st.data(), st.booleans(), st.sampled_from(["", "why"]), st.booleans())
def test_offsets_never_precede_their_results_and_only_an_equal_copy_is_exact(
    new, new_offsets, old, old_offsets, data, is_whole, cut_obstacle, has_failed
):
    copies = {topic_id: extent for topic_id, extent in data.draw(st.just(new) | EXTENTS).items() if topic_id in new}
    cut, waiting = make_cut(new, new_offsets), make_cut(old, old_offsets)
    facts = RoundFacts(
        cut=cut, waiting=waiting, source_ids=new.keys(), extents=copies, is_whole=is_whole, cut_obstacle=cut_obstacle
    )
    present = list_items(copies, new.keys())
    ready = [one for one, own in ((cut, new), (waiting, old)) if list_items(own, new.keys()) <= present]
    due = find_due_cut(facts)
    assert due is next((one for one in ready if one.offsets is not None), None)

    verdict = judge_round(facts, due, "A client commits." if has_failed else "")
    assert verdict.written is (None if has_failed else due)
    assert verdict.is_complete == (verdict.written is not None and is_whole)
    assert verdict.is_exact == (verdict.is_complete and due is cut and copies == new and not cut_obstacle)
    if verdict.written is None and old_offsets is not None:
        assert verdict.waiting is waiting
