# Generated from Handle.proto by `make flight-messages`. Do not edit.
from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable
from typing import ClassVar as _ClassVar, Optional as _Optional

DESCRIPTOR: _descriptor.FileDescriptor

class StatementHandle(_message.Message):
    __slots__ = ("text", "names", "values")
    TEXT_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    text: str
    names: _containers.RepeatedScalarFieldContainer[str]
    values: bytes
    def __init__(self, text: _Optional[str] = ..., names: _Optional[_Iterable[str]] = ..., values: _Optional[bytes] = ...) -> None: ...
