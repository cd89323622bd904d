"""The Produce request decoders and response encoders by version, which try the C kernel first.

The kernel (`store/native/produce_messages.c`) handles ordinary requests and successful responses. The generated
functions handle all other messages and raise the errors.
"""

from collections.abc import Callable
from typing import Final

from store import kernel

from .messages import produce
from .messages.produce import PartitionProduceData, ProduceRequest, ProduceResponse, TopicProduceData
from .primitives import Buffer

COMPILED_VERSIONS: Final = range(3, 14)


def _make_decoder(version: int) -> Callable[[memoryview, int], tuple[ProduceRequest, int]]:
    generated = produce.REQUEST_DECODERS[version]

    def decode(frame: memoryview, position: int) -> tuple[ProduceRequest, int]:
        if kernel.compiled is None:
            return generated(frame, position)
        return kernel.compiled.decode_produce(
            frame, position, version, ProduceRequest, TopicProduceData, PartitionProduceData
        ) or generated(frame, position)

    return decode


def _make_encoder(version: int) -> Callable[[ProduceResponse], list[Buffer]]:
    generated = produce.RESPONSE_ENCODERS[version]

    def encode(response: ProduceResponse) -> list[Buffer]:
        if kernel.compiled is None or (encoded := kernel.compiled.encode_produce(response, version)) is None:
            return generated(response)
        return [encoded]

    return encode


REQUEST_DECODERS: Final = produce.REQUEST_DECODERS | {one: _make_decoder(one) for one in COMPILED_VERSIONS}
RESPONSE_ENCODERS: Final = produce.RESPONSE_ENCODERS | {one: _make_encoder(one) for one in COMPILED_VERSIONS}
