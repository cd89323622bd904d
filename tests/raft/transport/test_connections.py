"""A peer connection joins the small frames of an event loop iteration into few writes, in their order."""

import asyncio
from unittest.mock import Mock

from raft.transport.connections import HELD_BYTES_MAX, JOINED_BYTES_MAX, PeerConnection
from raft.transport.frames import LENGTH


def connect() -> tuple[PeerConnection, list[bytes]]:
    """Return a connection, and the list that receives its writes. Closing the socket adds `closed`."""
    writes = []
    transport = Mock(
        write=writes.append,
        writelines=lambda parts: writes.append(b"".join(parts)),
        close=lambda: writes.append(b"closed"),
        is_closing=lambda: b"closed" in writes,
        get_extra_info=lambda _: None,
        get_write_buffer_size=lambda: 0,
    )
    connection = PeerConnection(Mock())
    connection.connection_made(transport)
    return connection, writes


def framed(*payloads: bytes) -> bytes:
    return b"".join(LENGTH.pack(len(one)) + one for one in payloads)


async def test_the_small_frames_of_an_iteration_share_one_write():
    connection, writes = connect()
    for _ in range(2):
        writes.clear()
        for payload in (b"a", b"b", b"", b"c"):
            connection.send([payload])
        assert connection.queued_bytes == len(framed(b"a", b"b", b"", b"c"))
        await asyncio.sleep(0)
        assert writes == [framed(b"a", b"b", b"", b"c")]
        assert connection.queued_bytes == 0


async def test_large_frames_heartbeats_and_the_close_follow_the_held_frames():
    connection, writes = connect()
    large = bytes(JOINED_BYTES_MAX + 1)
    for payload in (b"a", b"b", large, b"c"):
        connection.send([payload])
    connection.send_all([[b"beat"]])
    connection.send([b"d"])
    connection.close("done")
    await asyncio.sleep(0)
    assert b"".join(writes) == framed(b"a", b"b", large, b"c", b"beat", b"d") + b"closed"


async def test_held_frames_are_bounded():
    connection, writes = connect()
    for _ in range(100):
        connection.send([bytes(JOINED_BYTES_MAX)])
        assert connection.queued_bytes < HELD_BYTES_MAX
    await asyncio.sleep(0)
    assert b"".join(writes) == framed(bytes(JOINED_BYTES_MAX)) * 100


async def test_an_abort_still_offers_the_held_frames_to_the_socket():
    connection, writes = connect()
    connection.send([b"a"])
    connection.send([b"b"])
    connection.abort("silent")
    await asyncio.sleep(0)
    assert writes == [framed(b"a", b"b")]
