"""The data directory: node identity, locking, data formats and bootstrap state in `node.json`."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from raft.configuration import Peer
from raft.errors import DataDirectoryError, DirectoryLockedError, ForeignDirectoryError, UnknownFormatError
from raft.formats import CURRENT_RELEASE, Release
from raft.interfaces import NodeId
from raft.storage.data_directory import open_data_directory, save_cluster, save_format, save_promise

ONE = NodeId(1)
NO_CLUSTER = '{"format": 1, "cluster_id": "", "node_id": 1, "disk_id": "d"}'


def change(path: Path, **fields: object) -> None:
    file = path / "node.json"
    file.write_text(json.dumps(json.loads(file.read_text()) | fields))


def test_a_directory_is_bootstrapped_once(tmp_path: Path) -> None:
    path = str(tmp_path / "a/data")
    with open_data_directory(path, ONE) as bootstrapped:
        assert (bootstrapped.node_id, bootstrapped.format, len(bootstrapped.cluster_id)) == (1, 3, 22)
        assert bootstrapped.founders == (bootstrapped.peer,)
    with open_data_directory(path, ONE) as again:
        assert (again.disk_id, again.cluster_id) == (bootstrapped.disk_id, bootstrapped.cluster_id)


def test_a_fresh_volume_is_an_empty_directory(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    open_data_directory(str(tmp_path), ONE).close()


def test_every_disk_has_its_own_id(tmp_path: Path) -> None:
    with open_data_directory(f"{tmp_path}/a", ONE) as one, open_data_directory(f"{tmp_path}/b", ONE) as other:
        assert one.disk_id != other.disk_id
        assert one.cluster_id != other.cluster_id


def test_the_file_has_these_keys(tmp_path: Path) -> None:
    with open_data_directory(str(tmp_path), ONE) as directory:
        fields = json.loads((tmp_path / "node.json").read_text())
        assert fields == {
            "format": 3,
            "cluster_id": directory.cluster_id,
            "node_id": 1,
            "disk_id": directory.disk_id,
            "founders": [[1, directory.disk_id]],
        }


def test_a_second_process_is_rejected(tmp_path: Path) -> None:
    code = "import sys; from raft.storage.data_directory import open_data_directory as o; o(sys.argv[1], 1)"
    with open_data_directory(str(tmp_path), ONE):
        with pytest.raises(DirectoryLockedError):
            open_data_directory(str(tmp_path), ONE)
        root = Path(__file__).parents[3]
        second = subprocess.run(
            [sys.executable, "-c", code, str(tmp_path)], cwd=root, capture_output=True, text=True, check=False
        )
        assert "DirectoryLockedError" in second.stderr
    open_data_directory(str(tmp_path), ONE).close()


def test_the_directory_of_another_node_is_rejected(tmp_path: Path) -> None:
    open_data_directory(str(tmp_path), ONE).close()
    with pytest.raises(ForeignDirectoryError, match="node 1, but node_id is 2"):
        open_data_directory(str(tmp_path), NodeId(2))


def test_an_unknown_format_is_rejected(tmp_path: Path) -> None:
    open_data_directory(str(tmp_path), ONE).close()
    change(tmp_path, format=CURRENT_RELEASE.highest + 1)
    with pytest.raises(UnknownFormatError, match=f"format {CURRENT_RELEASE.highest + 1}"):
        open_data_directory(str(tmp_path), ONE)


@pytest.mark.parametrize("content", ["", "{", "[]", '{"format": 1}', NO_CLUSTER, '{"format": 1, "node_id": "one"}'])
def test_a_damaged_node_file_is_rejected(tmp_path: Path, content: str) -> None:
    open_data_directory(str(tmp_path), ONE).close()
    (tmp_path / "node.json").write_text(content)
    with pytest.raises(DataDirectoryError, match="damaged"):
        open_data_directory(str(tmp_path), ONE)


def test_a_non_empty_directory_without_a_node_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "shards").mkdir()
    with pytest.raises(DataDirectoryError, match="shards"):
        open_data_directory(str(tmp_path), ONE)
    (tmp_path / "shards").rmdir()
    open_data_directory(str(tmp_path), ONE).close()


def test_an_interrupted_bootstrap_is_repeated(tmp_path: Path) -> None:
    (tmp_path / "lock").touch()
    (tmp_path / "node.json.new").write_text("{")
    open_data_directory(str(tmp_path), ONE).close()
    assert not (tmp_path / "node.json.new").exists()


@pytest.mark.parametrize("version", [2, 6, 10])
def test_opening_an_older_directory_does_not_change_its_format(tmp_path: Path, version: int) -> None:
    fields = {"format": version, "cluster_id": "ours", "node_id": 1, "disk_id": "d", "founders": [[1, "d"], [2, "e"]]}
    (tmp_path / "node.json").write_text(json.dumps(fields))
    with open_data_directory(str(tmp_path), ONE, bootstraps_alone=False) as directory:
        assert (directory.format, directory.cluster_id) == (version, "ours")
        assert directory.founders == (Peer(ONE, "d"), Peer(NodeId(2), "e"))
    assert json.loads((tmp_path / "node.json").read_text()) == fields


def test_a_format_in_use_is_saved_and_rejected_by_older_releases(tmp_path: Path) -> None:
    new = CURRENT_RELEASE.highest + 1
    newer = Release("next", CURRENT_RELEASE.highest, new)
    with open_data_directory(str(tmp_path), ONE, release=newer) as bootstrapped:
        assert bootstrapped.format == 3, "a newer format is used only once it is saved explicitly"
        save_format(bootstrapped.path, new)
        save_format(bootstrapped.path, 3)
    with open_data_directory(str(tmp_path), ONE, release=newer) as again:
        assert (again.format, again.cluster_id, again.founders) == (new, bootstrapped.cluster_id, bootstrapped.founders)
    with pytest.raises(UnknownFormatError, match=f"format {new}, .* formats 2 to {CURRENT_RELEASE.highest}"):
        open_data_directory(str(tmp_path), ONE)


def test_the_bootstrap_promise_and_the_cluster_id_are_saved_only_once(tmp_path: Path) -> None:
    path = str(tmp_path)
    with open_data_directory(path, ONE, bootstraps_alone=False) as new:
        founders = (new.peer, Peer(NodeId(2), "d"))
        assert (new.cluster_id, new.founders, len(new.disk_id)) == ("", (), 36)
        promised = save_promise(new, founders)
    with open_data_directory(path, ONE, bootstraps_alone=False) as again:
        assert (again.founders, again.cluster_id, again.disk_id) == (founders, "", new.disk_id)
        with pytest.raises(AssertionError, match="promised"):
            save_promise(again, founders)
        with pytest.raises(AssertionError, match="promised"):
            save_cluster(again, "other", founders[:1])
        bootstrapped = save_cluster(again, "ours", founders)
    assert promised.founders == bootstrapped.founders
    with open_data_directory(path, ONE) as bootstrapped:
        assert (bootstrapped.cluster_id, bootstrapped.founders) == ("ours", founders)
        with pytest.raises(AssertionError, match="cluster ours"):
            save_cluster(bootstrapped, "theirs")


def test_a_directory_that_started_a_multi_node_bootstrap_cannot_run_alone(tmp_path: Path) -> None:
    path = str(tmp_path)
    with open_data_directory(path, ONE, bootstraps_alone=False) as new:
        save_promise(new, (new.peer, Peer(NodeId(2), "d")))
    with pytest.raises(ForeignDirectoryError, match="cluster of nodes 1, 2"):
        open_data_directory(path, ONE)


def test_a_directory_with_only_a_disk_id_can_still_bootstrap_alone(tmp_path: Path) -> None:
    with open_data_directory(str(tmp_path), ONE, bootstraps_alone=False) as new:
        pass
    with open_data_directory(str(tmp_path), ONE) as bootstrapped:
        assert (bootstrapped.disk_id, bootstrapped.founders) == (new.disk_id, (new.peer,))


def test_a_joined_node_has_no_bootstrap_members(tmp_path: Path) -> None:
    with open_data_directory(str(tmp_path), ONE, bootstraps_alone=False) as new:
        save_cluster(new, "theirs")
    with open_data_directory(str(tmp_path), ONE) as joined:
        assert (joined.cluster_id, joined.founders) == ("theirs", ())
