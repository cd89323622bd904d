"""Parsing, canonical forms and compatibility checks for Avro, Protobuf and JSON Schema.

The node imports only `model` and `checker`. The other modules run in the checker's worker process.
"""
