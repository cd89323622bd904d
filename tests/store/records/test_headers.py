"""Locating the headers of many records."""

from types import SimpleNamespace

import pytest

from store import kernel
from store.model.byte_spans import make_spans
from store.records.headers import scan_headers
from tests.support.kernel import built_kernel


def test_records_without_headers_need_no_aligned_empty_bytearray(monkeypatch: pytest.MonkeyPatch) -> None:
    """All empty bytearrays share one address, whose alignment depends on the build of Python."""
    unaligned = memoryview(bytearray(8))[1:1]
    monkeypatch.setattr(
        kernel, "compiled", SimpleNamespace(scan_headers=lambda *_: unaligned, join=built_kernel().join)
    )
    edges, names, values = scan_headers(make_spans([b"\0"]))
    assert (edges.tolist(), names.to_bytes(), values.to_bytes()) == ([0, 0], b"", b"")
