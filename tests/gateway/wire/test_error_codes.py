from kio.schema.errors import ErrorCode as Oracle

from gateway.wire.error_codes import ErrorCode


def test_codes_and_names_are_those_of_kafka() -> None:
    newer_than_kio = {
        134: "group_deletion_failed",
        135: "streams_topology_description_update_failed",
        136: "controller_id_not_registered",
    }
    expected = {code.value: code.name for code in Oracle} | newer_than_kio
    assert {code.value: code.name.lower() for code in ErrorCode} == expected


def test_retriable_codes_are_those_of_kafka() -> None:
    assert {code.value for code in ErrorCode if code.is_retriable} == {code.value for code in Oracle if code.retriable}


def test_every_code_has_its_own_description() -> None:
    sentences = [code.description for code in ErrorCode]
    assert len(set(sentences)) == len(sentences)
    assert all(sentence and not sentence.endswith(".") for sentence in sentences)


def test_a_code_is_an_int16() -> None:
    assert ErrorCode(6) is ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert ErrorCode.NOT_LEADER_OR_FOLLOWER == 6
    assert all(-(2**15) <= code < 2**15 for code in ErrorCode)
