# Generated from proto/snapshotpb.proto by tools/render.py. Do not edit.

from collections.abc import Iterable, Mapping
from typing import Final

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.internal.containers import (
    MessageMap,
    RepeatedCompositeFieldContainer,
    RepeatedScalarFieldContainer,
)
from google.protobuf.message import Message

from oarlock.etcd_messages import authpb

DESCRIPTOR: FileDescriptor

class Lease(Message):
    ID: int
    TTL: int
    def __init__(
        self,
        *,
        ID: int | None = ...,
        TTL: int | None = ...,
    ) -> None: ...

class User(Message):
    password: bytes
    @property
    def roles(self) -> RepeatedScalarFieldContainer[bytes]: ...
    @property
    def options(self) -> authpb.UserAddOptions: ...
    def __init__(
        self,
        *,
        password: bytes | None = ...,
        roles: Iterable[bytes] | None = ...,
        options: authpb.UserAddOptions | None = ...,
    ) -> None: ...
