"""The operations with which `timesplit standby` copies a cluster and swaps the roles (docs/decisions/0163).

The client only carries messages between the two clusters. Those that have the type bytes are opaque to it.
"""

from enum import StrEnum
from typing import Annotated, Final, NamedTuple, Protocol

import msgspec

from .mirrors import Offset, SourceId
from .standby_roles import ClusterRole, Writer

ROUND_BYTES: Final = 24 << 20
"""The usual limit on the records of a round. The client halves it if the standby rejects such a body."""
ROUND_BYTES_MAX: Final = 64 << 20
LISTED_SPANS_MAX: Final = 5


class RoleDescription(msgspec.Struct, frozen=True):
    """`data_format` is the one in use. `awaited_nodes` do not respond.

    The endpoint adds the client's `principal`, and whether every Kafka listener of its node `requires_login`.
    """

    cluster_id: SourceId
    data_format: int
    role: ClusterRole
    awaited_nodes: list[int] = []
    has_acls: bool = False
    requires_login: bool = False
    principal: str = ""


class FollowMode(StrEnum):
    """`run` needs an empty cluster or a standby, `rejoin` a former primary, and `switch` the present primary."""

    RUN = "run"
    REJOIN = "rejoin"
    SWITCH = "switch"


class FollowRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Makes the receiver a standby of `other`, and the client its only writer."""

    other: RoleDescription
    mode: FollowMode = FollowMode.RUN


class PromotionMode(StrEnum):
    """`switch` needs an exact copy. `cancel` reopens the primary of an unfinished switch."""

    FORCE = "force"
    SWITCH = "switch"
    CANCEL = "cancel"


class TakeoverRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A switch and its cancellation need the `writer` that the client knows. `force` takes over from any writer."""

    mode: PromotionMode
    writer: Writer | None = None


class ReadRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """`cursor` comes from the standby. Unless it `accepts_inexact` cuts, a round without an exact one has no topics.

    If the cursor `is_patch`, a node that lacks the previous one rejects it, and the client then sends the whole.
    """

    cursor: bytes
    accepts_inexact: bool = False
    is_switch: bool = False
    bytes_max: Annotated[int, msgspec.Meta(ge=1, le=ROUND_BYTES_MAX)] = ROUND_BYTES
    is_patch: bool = False


class EncodedRound(NamedTuple):
    """`audited_actions` names what the read has disclosed or changed, apart from records."""

    content: bytes
    audited_actions: list[str]


class WriteRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Without a `round`, it only requests the first cursor. `memo` is that of the previous report.

    The client has waited for `waited_ms` between that report and its request to the primary. The copies in `discarded`
    are deleted if they have a problem, and those in `accepted_losses` may skip what the primary no longer has.
    """

    writer: Writer
    round: memoryview = memoryview(b"")
    memo: bytes = b""
    waited_ms: Offset = 0
    discarded: list[str] = []
    accepted_losses: list[str] = []


class TopicProblem(msgspec.Struct, frozen=True):
    """Why a topic is not copied. `is_loss` means that the primary has removed records before they were copied.

    A loss `is_expiry` if the standby's retention would have removed them too, so that the copy continues by itself.
    `spans` has the first and the end offset of the records that only one side has, by partition. The text lists a few.
    """

    text: str
    is_loss: bool = False
    is_expiry: bool = False
    spans: dict[int, tuple[int, int]] = {}


class RoundReport(msgspec.Struct, frozen=True, kw_only=True):
    """The state of a standby after a round.

    It `is_exact` if it equals an exact cut, and otherwise the `obstacle` says why not. `is_behind` means that the next
    round should follow at once. `lags` has the number of missing offsets, by topic. `delays` end by themselves, and
    `problems` need an operator. `notices` are reported once. `switch_obstacles` prevent a switch, and
    `open_transactions` delay it. `busy_groups` are the primary's groups that have members here. `cursor_patch`
    has the differences from the previous cursor, or is empty.
    """

    cursor: bytes
    memo: bytes
    cursor_patch: bytes = b""
    has_round: bool = False
    has_new_access: bool = False
    is_exact: bool = False
    is_complete: bool = False
    is_behind: bool = False
    obstacle: str = ""
    offset_count: int = 0
    topic_count: int = 0
    view_count: int = 0
    group_count: int = 0
    user_count: int = 0
    lags: dict[str, int] = {}
    delays: dict[str, str] = {}
    problems: dict[str, TopicProblem] = {}
    notices: list[str] = []
    switch_obstacles: list[str] = []
    open_transactions: list[str] = []
    busy_groups: list[str] = []


class CopyStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A standby's topic. It has everything that the primary had at `caught_up_ms`. `ends` is empty during an outage.

    `was_synced` and `was_mirror` are those of `MirrorRecord`. `has_sources` means that edges deliver to it.
    `skipped` reports the records that have recently expired on the primary before they were copied.
    """

    name: str
    is_materialized: bool
    ends: list[int]
    watermark_ms: int | None
    caught_up_ms: int | None
    problem: str
    was_synced: bool = False
    was_mirror: bool = False
    has_sources: bool = False
    skipped: str = ""


class StandbyStatus(msgspec.Struct, frozen=True, kw_only=True):
    """`is_exact` means that the cluster equals an exact cut of `exact_ms`, and that no followed group has members.

    `groups` follow the primary, and `busy_groups` are those of them that have members here. `may_lose_results` means
    that one of them may skip input whose results are not here. `uncopied` is that of `CopyProgress`.
    """

    cluster_id: str
    standby_of: str
    is_switching: bool = False
    now_ms: int
    complete_ms: int | None = None
    exact_ms: int | None = None
    contact_ms: int | None = None
    is_exact: bool = False
    may_lose_results: bool = False
    open_erasure_count: int = 0
    topics: list[CopyStatus] = []
    uncopied: dict[str, str] = {}
    groups: list[str] = []
    busy_groups: list[str] = []


class StandbysApi(Protocol):
    """Any node serves these operations, and all may be repeated.

    They raise ChangedMeanwhileError for a writer that has lost its right, and InvalidRequestError for a wrong role.
    """

    @property
    def role(self) -> ClusterRole:
        """The role in this node's catalog."""
        ...

    async def describe_role(self) -> RoleDescription: ...
    async def describe(self) -> StandbyStatus: ...

    async def follow(self, request: FollowRequest) -> Writer:
        """Return once no earlier writer can change anything, and no client can."""
        ...

    async def read_round(self, request: ReadRequest) -> EncodedRound: ...

    async def write_round(self, request: WriteRequest, *, is_super_user: bool) -> RoundReport:
        """Only a super user may copy ACLs, which would exclude any other user from the next round."""
        ...

    async def promote(self, request: TakeoverRequest) -> StandbyStatus:
        """Make the cluster a primary, and return its last status as a standby.

        A repetition of a forced promotion returns what the catalog has kept of that status.
        """
        ...
