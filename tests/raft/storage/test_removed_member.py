"""A removed member deletes its log atomically, even across power cuts, and keeps its term and vote."""

from contextlib import suppress

from raft.storage.disk import create_durably
from raft.storage.removed_member import RETAINED_NAMES, TOMBSTONE_NAME, Tombstone, finish_removal, remove_log
from tests.support.faulty_disk import FaultyDisk, PowerCutError

DIRECTORY = "/data/shards/7"
FLOOR = (3, 120)
FILES = ("hard_state", "checkpoint", "checkpoint.before", "00000000000000000001.log", "00000000000000000099.log")


def disk_with_log() -> FaultyDisk:
    disk = FaultyDisk()
    disk.make_directory(DIRECTORY)
    for name in FILES:
        create_durably(disk, f"{DIRECTORY}/{name}", 4, [name[:4].encode()]).close()
    return disk.revived()


def test_a_power_cut_keeps_the_whole_log_or_the_next_start_finishes_the_removal() -> None:
    complete = disk_with_log()
    remove_log(complete, DIRECTORY, FLOOR)
    call_count = complete.call_count
    assert {*complete.names(DIRECTORY)} == RETAINED_NAMES
    for cut_at in range(call_count):
        disk = disk_with_log().revived(cut_at)
        with suppress(PowerCutError):
            remove_log(disk, DIRECTORY, FLOOR)
        disk = disk.crash(cut_at)
        tombstone = finish_removal(disk, DIRECTORY)
        assert tombstone in (None, Tombstone(FLOOR))
        names = {name for name in disk.names(DIRECTORY) if not name.endswith(".new")}
        assert names == (RETAINED_NAMES if tombstone else {*FILES})
        assert disk.read(f"{DIRECTORY}/hard_state") == b"hard"


def test_files_created_after_the_removal_are_kept_despite_having_the_same_names() -> None:
    disk = disk_with_log()
    remove_log(disk, DIRECTORY, FLOOR)
    create_durably(disk, f"{DIRECTORY}/{FILES[3]}", 3, [b"new"]).close()
    assert finish_removal(disk, DIRECTORY)
    assert disk.read(f"{DIRECTORY}/{FILES[3]}") == b"new"
    remove_log(disk, DIRECTORY, FLOOR)
    assert {*disk.names(DIRECTORY)} == RETAINED_NAMES


def test_a_corrupt_tombstone_still_marks_the_member_as_removed() -> None:
    disk = disk_with_log()
    remove_log(disk, DIRECTORY, FLOOR)
    disk.content(f"{DIRECTORY}/{TOMBSTONE_NAME}")[0] = 0xFF
    assert finish_removal(disk, DIRECTORY) == Tombstone(None)


def test_the_vote_floor_never_decreases() -> None:
    disk = disk_with_log()
    for floor in (FLOOR, (4, 7), (3, 500)):
        remove_log(disk, DIRECTORY, floor)
    assert disk.read(f"{DIRECTORY}/{TOMBSTONE_NAME}") == b'["floor/4/7"]\n'
