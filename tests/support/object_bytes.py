"""Searches every byte of a bucket's objects, after decompressing packs and runs."""

from collections.abc import Mapping
from pathlib import Path

from tests.support.disk_bytes import files_with


def objects_with(objects: Mapping[str, bytes], needle: bytes, scratch: Path) -> list[str]:
    """Return the keys of the objects that contain `needle`. `scratch` is a folder outside the nodes' directories."""
    scratch.mkdir(exist_ok=True)
    keys = {scratch / f"{number}{Path(key).suffix}": key for number, key in enumerate(objects)}
    try:
        for path, key in keys.items():
            path.write_bytes(objects[key])
        return sorted(keys[scratch / Path(one).name] for one in files_with(scratch, needle))
    finally:
        for path in keys:
            path.unlink(missing_ok=True)
