"""The JSON form of an erasure's progress, which the embedded database shares with the HTTP API."""

from sharding.api.erasures import ErasureDescription


def erasure_to_json(erasure: ErasureDescription) -> dict[str, object]:
    """Convert an erasure to JSON.

    `left` lists what a node still has to erase. An end offset is null if no replica of that partition responds.
    """
    ends = erasure.end_offsets
    return {
        "id": erasure.erasure_id,
        "is_over": erasure.is_over,
        "end_offsets": [ends.get(partition) for partition in range(1 + max(ends, default=-1))],
        "nodes": [
            {"node_id": one.node_id, "is_live": one.is_live, "found": one.found, "left": list(one.left)}
            for one in erasure.nodes
        ],
        "versioned_objects": list(erasure.versioned_objects),
        "unknown_object_count": erasure.unknown_object_count,
        "unsearched_file_count": erasure.unsearched_file_count,
        **({"is_unpropagated": True} if erasure.is_unpropagated else {}),
        **({} if erasure.scope is None else {"from_ms": erasure.scope.first_ms, "to_ms": erasure.scope.end_ms}),
    }
