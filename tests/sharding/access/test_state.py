"""The replicated access state: deterministic snapshots, size limits, and the empty state."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sharding.access import state as limits
from sharding.access.interfaces import Mechanism, QuotaEntity, QuotaKey, ScramCredential
from sharding.access.state import AccessState
from sharding.cluster.access_commands import (
    AddAcls,
    ChangeQuotas,
    ChangeSettings,
    RemoveAcls,
    RemoveCredential,
    SetCredential,
)
from sharding.cluster.catalog import Catalog
from sharding.cluster.catalog_commands import CATALOG_COMMANDS
from sharding.errors import ShardingError
from sharding.shards.commands.command import CommandPosition, StructCommand
from sharding.shards.commands.table import decode_body, encode
from sharding.shards.shard_state import ShardState

from .samples import acl

SHA_256 = Mechanism.SCRAM_SHA_256
USERS = st.sampled_from(["a", "b", "c"])
ACLS = st.lists(st.builds(acl, USERS.map("User:{}".format), name=USERS), max_size=3).map(tuple)
COMMANDS = st.one_of(
    st.builds(AddAcls, ACLS),
    st.builds(RemoveAcls, ACLS),
    st.builds(
        SetCredential, USERS, st.sampled_from(Mechanism), st.builds(ScramCredential, *[st.binary()] * 3, st.just(1))
    ),
    st.builds(RemoveCredential, USERS, st.sampled_from(Mechanism)),
    st.builds(
        ChangeQuotas,
        st.builds(QuotaEntity, st.none() | USERS, st.none() | USERS),
        st.dictionaries(st.sampled_from(QuotaKey), st.none() | st.integers(1, 9)),
    ),
    st.builds(ChangeSettings, st.none() | st.integers(1, 3), st.dictionaries(USERS, st.none() | USERS)),
)


def apply_commands(commands: list[StructCommand], *, through_bytes: bool = False, restart_after: int = -1) -> bytes:
    state = ShardState([Catalog(), AccessState()])
    for index, command in enumerate(commands):
        at = CommandPosition(1, index + 1, 0, 0)
        if through_bytes:
            for found, _ in decode_body(CATALOG_COMMANDS, memoryview(b"".join(encode(command)))):
                found.execute(state, at)
        else:
            command.execute(state, at)
        if index == restart_after:
            saved, state = state.snapshot(), ShardState([Catalog(), AccessState()])
            state.restore(saved)
    return state.snapshot()


@given(commands=st.lists(COMMANDS, max_size=25), restart_after=st.integers(0, 25))
def test_the_same_commands_give_the_same_snapshot(commands: list[StructCommand], restart_after: int) -> None:
    expected = apply_commands(commands)
    assert apply_commands(commands, through_bytes=True) == expected
    assert apply_commands(commands, through_bytes=True, restart_after=restart_after) == expected


def test_an_empty_state_is_left_out_of_a_checkpoint() -> None:
    state = AccessState()
    assert state.snapshot() == b""
    state.add_acls([acl()])
    state.change_settings(None, {"a": "b"})
    saved = state.snapshot()
    other = AccessState()
    other.restore(saved)
    assert (list(other.acls), other.settings) == ([acl()], {None: {"a": "b"}})
    other.restore(b"")
    assert (len(other.acls), other.settings, other.snapshot()) == (0, {}, b"")


def test_a_change_beyond_a_limit_is_rejected_and_changes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ACLS_MAX", "USERS_MAX", "QUOTAS_MAX", "SETTINGS_MAX"):
        monkeypatch.setattr(limits, name, 1)
    state, credential = AccessState(), ScramCredential(b"", b"", b"", 1)
    additions = [
        lambda who: state.add_acls([acl(who)]),
        lambda who: state.set_credential(who, SHA_256, credential),
        lambda who: state.change_quotas(QuotaEntity(who), {QuotaKey.PRODUCER_BYTE_RATE: 5}),
        lambda who: state.change_settings(None, {who: "x"}),
    ]
    for add in additions:
        assert add("a") == 1
        saved = state.snapshot()
        assert isinstance(add("b"), ShardingError)
        assert state.snapshot() == saved
        # Existing entries can still be changed.
        assert not isinstance(add("a"), ShardingError)


def test_a_checkpoint_keeps_the_session_secret():
    state, other = AccessState(), AccessState()
    state.session_secret = b"s"
    other.restore(state.snapshot())
    assert other.session_secret == b"s"
