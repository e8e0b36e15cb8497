# Generated from proto/authpb.proto by tools/render.py. Do not edit.

from collections.abc import Iterable, Mapping
from typing import Final

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.internal.containers import (
    MessageMap,
    RepeatedCompositeFieldContainer,
    RepeatedScalarFieldContainer,
)
from google.protobuf.message import Message


DESCRIPTOR: FileDescriptor

class UserAddOptions(Message):
    no_password: bool
    def __init__(
        self,
        *,
        no_password: bool | None = ...,
    ) -> None: ...

class User(Message):
    name: bytes
    password: bytes
    @property
    def roles(self) -> RepeatedScalarFieldContainer[str]: ...
    @property
    def options(self) -> UserAddOptions: ...
    def __init__(
        self,
        *,
        name: bytes | None = ...,
        password: bytes | None = ...,
        roles: Iterable[str] | None = ...,
        options: UserAddOptions | None = ...,
    ) -> None: ...

class Permission(Message):
    class Type:
        READ: Final = 0
        WRITE: Final = 1
        READWRITE: Final = 2
        @staticmethod
        def Name(number: int) -> str: ...
        @staticmethod
        def Value(name: str) -> int: ...
        @staticmethod
        def values() -> list[int]: ...
    READ: Final = 0
    WRITE: Final = 1
    READWRITE: Final = 2
    permType: int
    key: bytes
    range_end: bytes
    def __init__(
        self,
        *,
        permType: int | None = ...,
        key: bytes | None = ...,
        range_end: bytes | None = ...,
    ) -> None: ...

class Role(Message):
    name: bytes
    @property
    def keyPermission(self) -> RepeatedCompositeFieldContainer[Permission]: ...
    def __init__(
        self,
        *,
        name: bytes | None = ...,
        keyPermission: Iterable[Permission] | None = ...,
    ) -> None: ...
