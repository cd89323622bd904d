"""Fuzz cases for the produce path: the C kernel and Python must agree on requests, responses and small batches."""

import random
from collections.abc import Callable, Iterator
from types import ModuleType

import pytest

from gateway.wire import compiled_produce
from gateway.wire.errors import MalformedError, UnencodableError
from gateway.wire.messages import produce
from sharding.shards.admission import SMALL_BYTES_MAX, TopicPolicy, try_check_small
from store import kernel
from store.errors import BatchError
from store.model.events import Record
from store.records import batches
from tests.support.bad_batches import with_valid_crc
from tests.support.damage import INTERESTING, damaged

NAMES = ("", "t", "orders", "é" * 70, "n" * 249)
INT64S = (-1, 0, 1, 300, 1 << 40, -(1 << 63), (1 << 63) - 1)
# The position and size of each field of a batch header that has a rule.
HEADER_FIELDS = ((8, 4), (16, 1), (21, 2), (23, 4), (27, 8), (35, 8), (43, 8), (51, 2), (53, 4), (57, 4))

Copy = Callable[[bytes], memoryview]


def produce_differences(rng: random.Random, compiled: ModuleType, copy_exact: Copy) -> Iterator[str]:
    for version in compiled_produce.COMPILED_VERSIONS:
        encoded = b"".join(produce.REQUEST_ENCODERS[version](make_request(rng, version)))
        for data in (encoded, encoded[: rng.randrange(len(encoded))], *(damaged(rng, encoded, 0) for _ in range(15))):
            frame = copy_exact(b"head" + data)
            yield from compare_twins(compiled, data.hex(), compiled_produce.REQUEST_DECODERS[version], frame, 4)
        for _ in range(5):
            response = _make_unusual(rng, make_response(rng))
            yield from compare_twins(compiled, repr(response), compiled_produce.RESPONSE_ENCODERS[version], response)
    for _ in range(100):
        batch = make_batch(rng)
        yield from compare_twins(compiled, batch.hex(), _validate, copy_exact(batch))


def make_request(rng: random.Random, version: int) -> produce.ProduceRequest:
    topics = [
        produce.TopicProduceData(
            **({"topic_id": rng.randbytes(16)} if version >= 13 else {"name": rng.choice(NAMES)}),
            partition_data=[
                produce.PartitionProduceData(index, memoryview(rng.randbytes(rng.choice((0, 5, 126, 127, 300)))))
                for index in rng.choices((0, 7, -1, (1 << 31) - 1), k=rng.choice((0, 1, 1, 3)))
            ],
        )
        for _ in range(rng.choice((0, 1, 1, 3)))
    ]
    return produce.ProduceRequest(rng.choice((None, *NAMES)), rng.randint(-2, 2), rng.randint(-5, 1 << 30), topics)


def make_response(rng: random.Random) -> produce.ProduceResponse:
    topics = [
        produce.TopicProduceResponse(
            rng.choice(NAMES),
            rng.randbytes(16),
            [
                produce.PartitionProduceResponse(index, rng.choice((0, 0, -1, 87)), *rng.choices(INT64S, k=3))
                for index in range(rng.choice((1, 1, 3, 130)) if number == 0 else rng.randrange(3))
            ],
        )
        for number in range(rng.choice((1, 1, 3)))
    ]
    return produce.ProduceResponse(topics, rng.choice((0, 0, 70_000)))


def _make_unusual(rng: random.Random, response: produce.ProduceResponse) -> produce.ProduceResponse:
    """Sometimes set one field to a value that the kernel must leave to Python."""
    topic = response.responses[0]
    partition = rng.choice(topic.partition_responses)
    changes = (
        (response, "node_endpoints", [produce.NodeEndpoint(1, "host", 9092)]),
        (response, "responses", tuple(response.responses)),
        (response, "throttle_time_ms", 1 << 31),
        (topic, "name", rng.choice((None, "\ud800", "n" * 9_000))),
        (topic, "topic_id", rng.choice((b"short", None))),
        (topic, "partition_responses", rng.choice(([partition] * 500, [None]))),
        (partition, "error_code", rng.choice((1 << 15, -(1 << 15), -(1 << 15) - 1))),
        (partition, "base_offset", rng.choice((1 << 63, 1.5, None))),
        (partition, "error_message", rng.choice(("", "It failed."))),
        (partition, "record_errors", [produce.BatchIndexAndErrorMessage(0, "It failed.")]),
        (partition, "current_leader", produce.LeaderIdAndEpoch(2, 5)),
    )
    if rng.random() < 0.7:
        setattr(*rng.choice(changes))
    return response


def make_batch(rng: random.Random) -> bytes:
    """Return a small batch, usually with a valid CRC and one changed header field or record."""
    rows = [
        Record(offset, rng.randint(-99, 99), rng.choice((None, b"", b"key")), bytes(rng.choice((0, 10, 100, 700))))
        for offset in range(rng.choice((1, 1, 2, 4)))
    ]
    producer = rng.choice((batches.NO_PRODUCER, batches.Producer(5, 0, 0, rng.random() < 0.5)))
    batch = bytearray(batches.encode_batch(rows, base_offset=0, producer=producer))
    kind = rng.random()
    if kind < 0.6:
        position, size = rng.choice(HEADER_FIELDS)
        number = rng.choice((-2, -1, 0, 1, 2, 8, 16, 32, 64, (1 << 8 * size - 1) - 1, -(1 << 8 * size - 1)))
        batch[position : position + size] = number.to_bytes(size, "big", signed=True)
    elif kind < 0.8:
        position, replacement = rng.randrange(batches.HEADER_BYTES, len(batch)), rng.choice(INTERESTING)
        batch[position : position + len(replacement)] = replacement
    return damaged(rng, bytes(batch), 0) if rng.random() < 0.15 else bytes(with_valid_crc(batch))


def _validate(batch: memoryview) -> tuple:
    if (located := batches.try_locate_plain(batch)) is not None:
        assert located.values() == batches.locate_records(batch).values()
    policies = [TopicPolicy.from_configs({"cleanup.policy": one}) for one in ("delete", "compact")]
    checked = [try_check_small(policy, batch) for policy in policies if len(batch) <= SMALL_BYTES_MAX]
    try:
        header = batches.validate_batch(batch)
        return checked, header, batches.time_bounds(batch, header)
    except BatchError as error:
        return checked, type(error)


def compare_twins(
    compiled: ModuleType, subject: str, function: Callable[..., object], *arguments: object
) -> Iterator[str]:
    outcomes = []
    for module in (compiled, None):
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(kernel, "compiled", module)
            try:
                outcomes.append(function(*arguments))
            except (BatchError, MalformedError, UnencodableError) as error:
                outcomes.append(type(error))
    if outcomes[0] != outcomes[1]:
        yield f"{subject}: the kernel gives {outcomes[0]}, and Python {outcomes[1]}"
