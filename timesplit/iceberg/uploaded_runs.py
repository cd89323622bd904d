"""The uploaded runs of a topic, which `timesplit export iceberg` reads with the user's credentials for the bucket."""

import asyncio
import os
from collections.abc import Callable, Generator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from sharding.api.bucket import Bucket
from sharding.errors import ShardingError
from sharding.remote.s3_bucket import S3Bucket
from sharding.remote.s3_location import SCHEME, S3Location

from .errors import IcebergError
from .run_files import RunFile, RunObject


@dataclass(frozen=True, slots=True, kw_only=True)
class UploadedRuns:
    """`locations` has the `s3://` location of each uploaded run, by the path that the run has or had on nodes.

    `is_listed` asks the node whether a location is still that of a run.
    """

    locations: Mapping[Path, str] = field(default_factory=dict[Path, str])
    endpoint: str = ""
    is_listed: Callable[[str], bool] = field(default=bool, compare=False)

    def open(self, path: Path) -> RunFile:
        """Return a run's object, or else its path. Blocks. Raises: IcebergError."""
        if (location := self.locations.get(path)) is None:
            return path
        name, _, key = location.removeprefix(SCHEME).partition("/")

        def read(position: int, length: int) -> bytes:
            with _translate_errors():
                return bytes(bucket.read_blocking(key, position, length))

        with _translate_errors():
            bucket = _open_bucket(S3Location.parse(SCHEME + name, self.endpoint, "", os.environ))
            return RunObject(location, asyncio.run(bucket.head(key)), read)


@cache
def _open_bucket(location: S3Location) -> Bucket:
    return S3Bucket(location)


@contextmanager
def _translate_errors() -> Generator[None]:
    try:
        yield
    except ShardingError as error:
        raise IcebergError(
            "The export reads the topic's uploaded runs from the object store, with --remote-endpoint and the AWS_*"
            f" variables of this command. {error}"
        ) from error
