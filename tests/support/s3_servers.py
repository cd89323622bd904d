"""S3 servers on loopback: moto, which starts quickly but checks no keys, and SeaweedFS, a real server.

`tests/conftest.py` makes the fixtures `moto_bucket` and `seaweed_bucket` available to all tests. Each returns a new
bucket on a server that its test process starts at first use. Benchmarks call `run_moto` or `run_seaweedfs`.

Every client gets static keys and an explicit endpoint, so that it never looks for credentials elsewhere.
"""

import itertools
import json
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

import pytest

from .polling import wait_until
from .ports import free_ports

REGION = "us-east-1"
ACCESS_KEY, SECRET_KEY = "test-access-key", "test-secret-key"
# SeaweedFS also knows these keys. The first may only read and list, and the second may only write and delete.
READER_KEYS = "reader-access-key", "reader-secret-key"
WRITER_KEYS = "writer-access-key", "writer-secret-key"
SEAWEEDFS_FOLDER = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"), "timesplit", "seaweedfs-4.18", "bin")


@dataclass(frozen=True)
class ServedBucket:
    """A prefix in a bucket, and the ways to reach it. Keys are relative to the prefix."""

    endpoint: str
    name: str
    prefix: str = "cluster"
    access_key: str = ACCESS_KEY
    secret_key: str = SECRET_KEY

    @property
    def url(self) -> str:
        return f"s3://{self.name}/{self.prefix}"

    @property
    def aws_environment(self) -> dict[str, str]:
        """The variables for any S3 client, such as a command with an s3:// argument."""
        return {
            "AWS_ACCESS_KEY_ID": self.access_key,
            "AWS_SECRET_ACCESS_KEY": self.secret_key,
            "AWS_ENDPOINT_URL": self.endpoint,
            "AWS_ENDPOINT_URL_S3": self.endpoint,
            "AWS_REGION": REGION,
            "AWS_EC2_METADATA_DISABLED": "true",
        }

    def node_environment(self, *, marker_ms: int = 500) -> dict[str, str]:
        """Return the variables for `NodeProcess`. Deletions begin after twice `marker_ms`."""
        return self.aws_environment | {
            "TIMESPLIT_REMOTE_URL": self.url,
            "TIMESPLIT_REMOTE_ENDPOINT": self.endpoint,
            "TIMESPLIT_REMOTE_MARKER_MS": str(marker_ms),
        }

    def through(self, endpoint: str) -> "ServedBucket":
        """Return the same bucket at another endpoint, such as that of an `S3Proxy`."""
        return replace(self, endpoint=endpoint)

    def open(self):
        """Return the product's `S3Bucket`."""
        from sharding.remote.s3_bucket import S3Bucket
        from sharding.remote.s3_location import S3Location

        return S3Bucket(S3Location.parse(self.url, self.endpoint, REGION, {}), self.aws_environment)

    def list_objects(self) -> dict[str, int]:
        """Return the size of each object."""
        return {one["path"]: one["size"] for one in self._open_store().list().collect()}

    def read(self, key: str) -> bytes:
        return bytes(self._open_store().get(key).bytes())

    def write(self, key: str, data: bytes) -> None:
        self._open_store().put(key, data, use_multipart=False)

    def delete(self, key: str) -> None:
        self._open_store().delete(key)

    def create(self) -> None:
        with closing(self._open_admin()) as client:
            client.create_bucket(Bucket=self.name)

    def enable_versioning(self) -> None:
        with closing(self._open_admin()) as client:
            client.put_bucket_versioning(Bucket=self.name, VersioningConfiguration={"Status": "Enabled"})

    def _open_store(self):
        from obstore.store import S3Store

        return S3Store(
            self.name,
            prefix=self.prefix,
            endpoint=self.endpoint,
            aws_endpoint_url_s3=self.endpoint,
            region=REGION,
            access_key_id=self.access_key,
            secret_access_key=self.secret_key,
            client_options={"allow_http": True},
        )

    def _open_admin(self):
        """Return a client for the requests on buckets, which obstore lacks."""
        import boto3

        keys = {"aws_access_key_id": self.access_key, "aws_secret_access_key": self.secret_key}
        return boto3.client("s3", endpoint_url=self.endpoint, region_name=REGION, **keys)


@dataclass
class S3Server:
    endpoint: str
    process: subprocess.Popen
    _numbers: Iterator[int] = field(default_factory=itertools.count)

    def create_bucket(self) -> ServedBucket:
        bucket = ServedBucket(self.endpoint, f"history-{next(self._numbers)}")
        bucket.create()
        return bucket


@contextmanager
def run_moto(folder: Path) -> Iterator[S3Server]:
    """Run moto, which keeps objects in memory and temporary files. `folder` gets its log."""
    (port,) = free_ports(1)
    # With only this service, moto starts in half the time.
    program = (
        "from moto.server import create_backend_app; from werkzeug.serving import run_simple;"
        f"run_simple('127.0.0.1', {port}, create_backend_app('s3'), threaded=True)"
    )
    with _run_server([sys.executable, "-c", program], port, folder) as server:
        yield server


def find_seaweedfs() -> str | None:
    return shutil.which("weed", path=SEAWEEDFS_FOLDER) or shutil.which("weed")


@contextmanager
def run_seaweedfs(folder: Path) -> Iterator[S3Server]:
    """Run SeaweedFS with its data and log in `folder`. Unlike S3, it creates a missing bucket at the first PUT."""
    program = find_seaweedfs()
    assert program is not None, "SeaweedFS is not installed: run tests/programs/install_seaweedfs.sh"
    actions = {(ACCESS_KEY, SECRET_KEY): ["Admin"], READER_KEYS: ["Read", "List"], WRITER_KEYS: ["Write"]}
    identities = [
        {"name": key, "credentials": [{"accessKey": key, "secretKey": secret}], "actions": allowed}
        for (key, secret), allowed in actions.items()
    ]
    folder.mkdir(parents=True, exist_ok=True)
    (folder / "s3.json").write_text(json.dumps({"identities": identities}))
    options = ["server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false"]
    options += ["-s3", "-s3.config=s3.json", "-s3.port.iceberg=0", "-master.peers=none"]
    # Each bucket takes several volumes, which are sparse.
    options += ["-volume.max=1000", "-master.volumeSizeLimitMB=1024"]
    with run_weed([program, *options], folder) as server:
        # Soon after the start, the first write to one of the first buckets takes 15 s.
        for _ in range(2):
            server.create_bucket().write("first", bytes(1 << 16))
        yield server


@contextmanager
def run_weed(command: Sequence[str], folder: Path) -> Iterator[S3Server]:
    """Run a `weed server` command on free ports."""
    names = [f"{part}.port{kind}" for part in ("s3", "master", "volume", "filer") for kind in ("", ".grpc")]
    ports = dict(zip(names, free_ports(len(names)), strict=True))
    arguments = [*command, "-s3.localSocket=s3.sock", "-filer.localSocket=filer.sock", "-volume.minFreeSpace=100MiB"]
    arguments += [f"-{name}={port}" for name, port in ports.items()]
    try:
        with _run_server(arguments, ports["s3.port"], folder) as server:
            yield server
    finally:
        for name, port in ports.items():  # No option moves these sockets.
            Path(f"/tmp/seaweedfs-{name.partition('.')[0]}-grpc-{port}.sock").unlink(missing_ok=True)


@contextmanager
def _run_server(arguments: Sequence[str], port: int, folder: Path) -> Iterator[S3Server]:
    folder.mkdir(parents=True, exist_ok=True)
    log = folder / "server.log"
    environment = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    with log.open("ab") as output:
        process = subprocess.Popen(arguments, stdout=output, stderr=output, cwd=folder, env=environment)

    def is_listening() -> bool:
        assert process.poll() is None, f"the S3 server has ended:\n{log.read_text()[-4000:]}"
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    try:
        wait_until(is_listening, what="the start of the S3 server", pause_s=0.05)
        yield S3Server(f"http://127.0.0.1:{port}", process)
    finally:
        process.kill()
        process.wait()


@pytest.fixture(scope="session")
def moto_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    with run_moto(tmp_path_factory.mktemp("moto")) as server:
        yield server


@pytest.fixture(scope="session")
def seaweed_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[S3Server]:
    if find_seaweedfs() is None:
        pytest.skip("SeaweedFS is not installed: run tests/programs/install_seaweedfs.sh")
    folder = tmp_path_factory.mktemp("seaweedfs")
    with run_seaweedfs(folder) as server:
        yield server
    shutil.rmtree(folder)


@pytest.fixture
def moto_bucket(moto_server: S3Server) -> ServedBucket:
    return moto_server.create_bucket()


@pytest.fixture
def seaweed_bucket(seaweed_server: S3Server) -> ServedBucket:
    """Tests that use it need the mark `evidence`."""
    return seaweed_server.create_bucket()
