"""The C kernel itself handles ordinary Produce messages. `tests/fuzz/produce_messages.py` covers all others."""

from random import Random

import pytest

from gateway.kafka.dispatch import API_TABLE, PRODUCE
from gateway.wire.compiled_produce import COMPILED_VERSIONS, REQUEST_DECODERS
from gateway.wire.errors import MalformedError
from gateway.wire.messages import produce
from gateway.wire.primitives import ELEMENTS_MAX
from tests.fuzz.produce_messages import make_request, make_response
from tests.support.kernel import built_kernel

TYPES = produce.ProduceRequest, produce.TopicProduceData, produce.PartitionProduceData


def test_the_kernel_knows_every_supported_version():
    assert range(API_TABLE[PRODUCE].min_version, API_TABLE[PRODUCE].max_version + 1) == COMPILED_VERSIONS


@pytest.mark.parametrize("version", COMPILED_VERSIONS)
def test_the_kernel_equals_the_generated_code_on_ordinary_messages(version):
    compiled, rng = built_kernel(), Random(version)
    for _ in range(20):
        request, response = make_request(rng, version), make_response(rng)
        frame = memoryview(b"".join(produce.REQUEST_ENCODERS[version](request)))
        assert compiled.decode_produce(frame, 0, version, *TYPES) == (request, len(frame))
        assert [compiled.encode_produce(response, version)] == produce.RESPONSE_ENCODERS[version](response)


def test_decoded_records_are_a_writable_view_of_the_frame():
    data = produce.TopicProduceData("t", partition_data=[produce.PartitionProduceData(0, memoryview(b"abc"))])
    frame = bytearray(b"".join(produce.REQUEST_ENCODERS[9](produce.ProduceRequest(None, -1, 5, [data]))))
    request, _ = REQUEST_DECODERS[9](memoryview(frame), 0)
    request.topic_data[0].partition_data[0].records[:] = b"xyz"
    assert b"xyz" in frame


def test_the_limit_on_elements_holds_with_the_kernel():
    partitions = [produce.PartitionProduceData(0, memoryview(b""))] * 100
    topics = [produce.TopicProduceData("t", partition_data=partitions)] * (ELEMENTS_MAX // 100)
    frame = memoryview(b"".join(produce.REQUEST_ENCODERS[9](produce.ProduceRequest(None, -1, 5, topics))))
    with pytest.raises(MalformedError):
        REQUEST_DECODERS[9](frame, 0)
