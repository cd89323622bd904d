"""The sliced Fetch codec agrees with the generated one."""

from random import Random

import pytest

from gateway.wire.errors import MalformedError
from gateway.wire.messages import fetch
from gateway.wire.primitives import ELEMENTS_MAX
from gateway.wire.sliced_fetch import CODECS, SlicedResponse


def decode_generated(version, data):
    request, _ = fetch.REQUEST_DECODERS[version](memoryview(data), 0)
    topics = {}
    for topic in request.topics:
        topics.setdefault((topic.topic, topic.topic_id), []).extend(
            (one.partition, one.current_leader_epoch, one.fetch_offset, one.partition_max_bytes)
            for one in topic.partitions
        )
    request.topics = []
    return request, topics


def decode_sliced(version, data):
    codec = CODECS[version]
    request, _ = codec.decode_request(memoryview(data), 0)
    return request.fields, {
        codec.decode_key(key): [*codec.decode_partitions(one)] for key, one in request.topics.items()
    }


def attempt(decode, version, data):
    try:
        return decode(version, data)
    except MalformedError:
        return None


@pytest.mark.parametrize("version", CODECS)
def test_valid_and_damaged_requests_decode_as_with_the_generated_codec(version):
    random = Random(version)
    for _ in range(150):
        topics = []
        for name in random.choices(["a", "ü", "x" * 200], k=random.randrange(4)):
            count = random.choice([0, 1, 1, 3, 3, 127])
            partitions = [fetch.FetchPartition(at, 5, random.getrandbits(60), -1, 7, 99) for at in range(count)]
            if partitions and random.random() < 0.3:
                partitions[-1].replica_directory_id = b"d" * 16
            topics.append(fetch.FetchTopic(name, name.encode()[:1] * 16, partitions))
        request = fetch.FetchRequest(max_wait_ms=5, min_bytes=2, topics=topics, rack_id="r")
        data = bytearray(b"".join(fetch.REQUEST_ENCODERS[version](request)))
        assert decode_sliced(version, data) == decode_generated(version, data)
        assert attempt(decode_sliced, version, data[: random.randrange(len(data))]) is None
        data[random.randrange(min(len(data), 120))] = random.choice([0, 1, 2, 128, 255])
        assert attempt(decode_sliced, version, data) == attempt(decode_generated, version, data)


def test_a_request_with_too_many_partitions_is_rejected():
    request = fetch.FetchRequest(topics=[fetch.FetchTopic("t", partitions=[fetch.FetchPartition()] * ELEMENTS_MAX)])
    with pytest.raises(MalformedError, match=str(ELEMENTS_MAX)):
        decode_sliced(4, b"".join(fetch.REQUEST_ENCODERS[4](request)))


@pytest.mark.parametrize("version", CODECS)
def test_a_response_has_the_bytes_of_the_generated_codec(version):
    codec, replica = CODECS[version], 2 if version >= 11 else -1
    leader = fetch.LeaderIdAndEpoch(3, 4) if version >= 16 else None
    partitions = [
        fetch.PartitionData(0, 0, 9, 8, 1, None, None, None, [fetch.AbortedTransaction(6, 7)], -1, b"r" * 300),
        fetch.PartitionData(1, 6, -1, -1, -1, None, leader, None, None, replica, b""),
    ]
    parts = [codec.encode_key("t", b"i" * 16), codec.encode_length(2)]
    parts += codec.encode_offsets(0, 0, 9, 8, 1), codec.encode_details([(6, 7, 8)])
    parts += codec.encode_length(300), b"r" * 300, codec.no_tags
    parts += codec.encode_offsets(1, 6, -1, -1, -1), codec.encode_details(None, replica)
    parts += codec.encode_leader(leader) if leader else codec.no_records, codec.no_tags
    expected = fetch.FetchResponse(5, responses=[fetch.FetchableTopicResponse("t", b"i" * 16, partitions)])
    found = codec.encode_response(SlicedResponse(5, topic_count=1, parts=parts))
    assert b"".join(found) == b"".join(fetch.RESPONSE_ENCODERS[version](expected))
