# Generated from Handle.proto by `make flight-messages`. Do not edit.
from .descriptors import load_definitions

globals().update(load_definitions(
    b'\n\x0cHandle.proto\x12\x10timesplit.flight"S\n\x0fStatementHandle\x12\x12\n\x04text\x18\x01 \x01(\tR\x04text\x12\x14\n\x05names'
    b'\x18\x02 \x03(\tR\x05names\x12\x16\n\x06values\x18\x03 \x01(\x0cR\x06valuesb\x06proto3'
))
