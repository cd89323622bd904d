"""Undeclared fields: the fields of records that a statement names although the topic has no such attribute.

The binder finds those names, `search` finds the fields and their types in the records, `rewriting`
makes them columns of the statement's tables, and `source` queries them. `resolver` runs these steps. Nothing is stored
(docs/decisions/0091), but `query/decoding/reader.py` caches the decoded columns.
"""
