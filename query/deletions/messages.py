"""The count of a deletion, its requests and their results. They are also the JSON of the HTTP API."""

import msgspec

from store.model.events import TimeRange


class DeletionRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One of the `requests` of a count, unchanged. Repeating it deletes nothing more.

    It covers the records with a timestamp in [from_ms, to_ms) and an offset below their partition's `end_offsets`. They
    must have one of `keys_base64`, unless that is null. The request is rejected if more than `count` records match.
    """

    topic_id: str
    from_ms: int
    to_ms: int
    keys_base64: list[bytes] | None
    end_offsets: list[int]
    count: int

    @property
    def span(self) -> TimeRange:
        return TimeRange(first_ms=self.from_ms, end_ms=self.to_ms)


class DeletionPreview(msgspec.Struct, frozen=True, kw_only=True):
    """The `count` of the records that a deletion would remove, among the `range_count` records of its time range.

    `stored_since_count` of them were stored after an earlier deletion that covered their time and key. Send the
    `requests` in order, each after the previous one is over. There are none if the count is 0.

    Show the `notices` before the deletion, and the `advice` after it. Run the `refresh_statements` in order, once any
    corrected records are loaded. They omit the materialized views that the client may not describe.
    """

    topic_id: str
    from_ms: int
    to_ms: int
    end_offsets: list[int]
    count: int
    range_count: int
    stored_since_count: int
    requests: list[DeletionRequest]
    notices: list[str]
    advice: list[str]
    refresh_statements: list[str]


class StartedDeletion(msgspec.Struct, frozen=True, kw_only=True):
    """The `count` of the records that this request has hidden, which is 0 for a repeated one.

    The topic's list of erasures reports the progress on the disks under these `ids`.
    """

    count: int
    ids: list[str]
