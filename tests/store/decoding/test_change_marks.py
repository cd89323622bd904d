"""The marks of a value do not depend on the values before it."""

import json
import random

from store.decoding.change_marks import DELETION_EVENT_HINT, PLACEHOLDER, PLACEHOLDER_HINT, mark_changes
from store.model.byte_spans import make_spans

SCHEMAS = [{"type": "struct", "name": name} for name in "ab"] + ["v1"]
PAYLOADS = [None, {"payload": None}, {"op": "d"}, {"body": PLACEHOLDER}, 7]


def test_marks_agree_with_the_parsed_documents():
    rng = random.Random(1)
    documents, values = [], []
    for _ in range(2_000):
        members = [("schema", rng.choice(SCHEMAS[:1] * 5 + SCHEMAS)), ("payload", rng.choice(PAYLOADS))]
        members = rng.choice([members] * 5 + [members[::-1], [*members, ("id", 1)]])
        documents.append(dict(members))
        values.append(json.dumps(dict(members), separators=rng.choice([",:"] * 5 + [(", ", ": ")])).encode())

    marks = mark_changes(make_spans(values), None)
    for row, document in enumerate(documents):
        is_envelope = len(document) == 2
        payload = document["payload"]
        assert marks.is_deleted[row] == (is_envelope and payload is None and document["schema"] != "v1")
        assert bool(marks.hints[row] & PLACEHOLDER_HINT) == (payload == {"body": PLACEHOLDER})
        assert bool(marks.hints[row] & DELETION_EVENT_HINT) == (payload == {"op": "d"})
        if is_envelope:
            assert marks.versions[row] == mark_changes(make_spans([values[row]]), None).versions[0] != 0
