"""The node settings of remote storage."""

import sys

import pytest

import timesplit
from sharding.maintenance.disk_rules import DiskSpace
from tests.support.environments import FakeDataDirectory
from tests.support.polling import wait_until
from timesplit.assembly import remote
from timesplit.assembly.environment import Environment
from timesplit.config.loader import load_settings
from timesplit.config.settings import Settings
from timesplit.errors import SettingsError
from timesplit.offline.check import check_directory
from timesplit.workers.layout import make_worker_settings

GIB = 1 << 30


@pytest.mark.parametrize(
    ("settings", "cache_bytes"),
    [
        (Settings(), GIB),
        (Settings(disk_bytes_max=2 * GIB), GIB // 8),
        (Settings(workers=4), GIB // 2),
        (Settings(workers=2, disk_bytes_max=4 * GIB), GIB // 8),
        (Settings(workers=2, remote_cache_bytes=8 * GIB), 4 * GIB),
    ],
)
async def test_the_cache_fits_each_worker_s_share_of_the_disk(tmp_path, settings, cache_bytes):
    directory = FakeDataDirectory(str(tmp_path), 1, "disk")
    environment = Environment(directory=directory, on_failure=print, measure_space=lambda _: DiskSpace(32 * GIB, GIB))
    assert remote.make_remote_settings(make_worker_settings(settings)[-1], environment).cache_bytes == cache_bytes


@pytest.mark.parametrize("options", [{"remote_url": "history"}, {"remote_endpoint": "http://127.0.0.1:1"}])
def test_invalid_settings_are_rejected_when_they_are_loaded(options):
    with pytest.raises(SettingsError, match="remote_url"):
        load_settings(options, environment={})


@pytest.mark.parametrize(
    ("variable", "name"), [("TIMESPLIT_REMOTE_ENDPOINT", "remote_endpoint"), ("AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL")]
)
def test_an_invalid_endpoint_is_reported_with_its_source(variable, name):
    with pytest.raises(SettingsError, match=f"^{name} must be"):
        load_settings({"remote_url": "s3://history"}, environment={variable: "127.0.0.1:1"})


def test_a_missing_extra_stops_the_start_and_leaves_the_directory_unlocked(tmp_path, monkeypatch):
    monkeypatch.setitem(sys.modules, "obstore.exceptions", None)
    with pytest.raises(SettingsError, match="s3 extra"):
        timesplit.open(tmp_path, settings=Settings(remote_url="s3://history", remote_endpoint="http://127.0.0.1:1"))
    timesplit.open(tmp_path).close()


def test_the_embedded_database_uses_the_bucket_and_empties_its_cache(tmp_path, moto_bucket, monkeypatch):
    for name, value in moto_bucket.aws_environment.items():
        monkeypatch.setenv(name, value)
    settings = Settings(remote_url=moto_bucket.url, remote_endpoint=moto_bucket.endpoint)
    with timesplit.open(tmp_path, settings=settings) as database:
        database.create_topic("trades", configs={"remote.storage.enable": "true"})
        wait_until(lambda: any("/markers/" in key for key in moto_bucket.list_objects()), pause_s=0.1)
    (tmp_path / remote.CACHE_NAME).mkdir(exist_ok=True)
    (tmp_path / remote.CACHE_NAME / "0").write_bytes(b"block")
    assert not check_directory(tmp_path).findings
    timesplit.open(tmp_path).close()
    assert not (tmp_path / remote.CACHE_NAME).exists()
