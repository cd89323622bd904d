"""The checker's worker process: its results, its limits and its restarts."""

import asyncio
import json
import sys
from contextlib import closing

import pytest

from gateway.registry.formats.checker import WAITING_MAX, SchemaChecker
from gateway.registry.formats.messages import CheckerOutcome, CheckerResponse, ParseSchema, RenderSchema, SchemaTable
from gateway.registry.formats.model import (
    SCHEMA_BYTES_MAX,
    CheckerUnavailableError,
    CompatibilityLevel,
    RejectedSchemaError,
    ResolvedReference,
    SchemaSource,
)
from gateway.registry.formats.operations import handle_request

INT, LONG, STRING = (SchemaSource("AVRO", f'"{name}"') for name in ("int", "long", "string"))


async def test_the_worker_answers_concurrent_requests_and_only_transitive_levels_see_older_versions():
    with closing(SchemaChecker()) as checker:
        levels = list(CompatibilityLevel)
        verdicts = await asyncio.gather(*(checker.check(level, INT, [INT, STRING]) for level in levels))
        assert [level for level, reasons in zip(levels, verdicts, strict=True) if reasons] == [
            "BACKWARD_TRANSITIVE",
            "FORWARD_TRANSITIVE",
            "FULL_TRANSITIVE",
        ]
        assert await checker.check(CompatibilityLevel.NONE, INT, [STRING]) == []
        assert await checker.render(INT, "serialized") == INT.text
        for text, fact in (
            ("[" * 100_000, "too deeply"),
            (" " * (SCHEMA_BYTES_MAX + 1), "limit"),
            ("\ud800", "Unicode"),
        ):
            with pytest.raises(RejectedSchemaError, match=fact):
                await checker.parse(SchemaSource("AVRO", text))
    with pytest.raises(CheckerUnavailableError):
        await checker.parse(LONG)


async def test_a_cancelled_request_does_not_leave_its_response_to_the_next():
    with closing(SchemaChecker()) as checker:
        cancelled = asyncio.create_task(checker.parse(INT))
        await asyncio.sleep(0)
        cancelled.cancel()
        assert (await checker.parse(LONG)).canonical == LONG.text


async def test_a_check_beyond_the_cpu_limit_is_undecidable():
    old = SchemaSource("JSON", json.dumps({"patternProperties": {"^(a+)+$": {}}}))
    new = SchemaSource("JSON", json.dumps({"properties": {"a" * 60 + "!": {}}}))
    with closing(SchemaChecker(cpu_s=0.3)) as checker:
        (reason,) = await checker.check(CompatibilityLevel.BACKWARD, new, [old])
    # The checker is closed, so a repeated check is not run again.
    assert await checker.check(CompatibilityLevel.BACKWARD, new, [old]) == [reason]
    assert "cannot be decided" in reason
    assert "0.3 seconds" in reason


async def test_a_conversion_for_a_decoder_overtakes_a_full_queue_of_checks():
    served, may_respond = [], asyncio.Event()

    class HeldChecker(SchemaChecker):
        async def _exchange(self, request):
            await may_respond.wait()
            served.append(type(request))
            return CheckerResponse(CheckerOutcome.DONE, ["", ""])

    checker = HeldChecker()
    tasks = [asyncio.create_task(checker.parse(SchemaSource("AVRO", str(one)))) for one in range(WAITING_MAX)]
    tasks.append(asyncio.create_task(checker.render(INT, "resolved")))
    await asyncio.sleep(0)
    with pytest.raises(CheckerUnavailableError):
        await checker.parse(INT)
    may_respond.set()
    await asyncio.gather(*tasks)
    assert served.index(RenderSchema) == 1


@pytest.mark.evidence
async def test_a_schema_beyond_the_memory_limit_is_rejected_and_the_next_one_is_served():
    with closing(SchemaChecker(memory_bytes=16 << 20)) as checker:
        with pytest.raises(RejectedSchemaError, match="memory limit"):
            await checker.parse(SchemaSource("AVRO", f"[{'[],' * 300_000}[]]"))
        assert (await checker.parse(INT)).canonical == INT.text


def test_a_shared_reference_is_sent_once():
    source = INT
    for _ in range(50):
        source = SchemaSource("AVRO", '"int"', (ResolvedReference("a", source), ResolvedReference("b", source)))
    assert len(SchemaTable.pack([source]).rows) == 51


def test_without_the_extra_the_error_names_the_install_command(monkeypatch):
    monkeypatch.delitem(sys.modules, "gateway.registry.formats.avro_schema", raising=False)
    monkeypatch.setitem(sys.modules, "avro.errors", None)
    response = handle_request(ParseSchema(SchemaTable.pack([INT])))
    assert response.outcome is CheckerOutcome.MISSING_LIBRARY
    assert "pip install '.[registry]'" in response.texts[0]
