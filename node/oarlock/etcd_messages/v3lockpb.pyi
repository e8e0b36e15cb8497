# Generated from proto/v3lockpb.proto by tools/render.py. Do not edit.

from collections.abc import Iterable, Mapping
from typing import Final

from google.protobuf.descriptor import FileDescriptor
from google.protobuf.internal.containers import (
    MessageMap,
    RepeatedCompositeFieldContainer,
    RepeatedScalarFieldContainer,
)
from google.protobuf.message import Message

from oarlock.etcd_messages import etcdserverpb

DESCRIPTOR: FileDescriptor

class LockRequest(Message):
    name: bytes
    lease: int
    def __init__(
        self,
        *,
        name: bytes | None = ...,
        lease: int | None = ...,
    ) -> None: ...

class LockResponse(Message):
    @property
    def header(self) -> etcdserverpb.ResponseHeader: ...
    key: bytes
    def __init__(
        self,
        *,
        header: etcdserverpb.ResponseHeader | None = ...,
        key: bytes | None = ...,
    ) -> None: ...

class UnlockRequest(Message):
    key: bytes
    def __init__(
        self,
        *,
        key: bytes | None = ...,
    ) -> None: ...

class UnlockResponse(Message):
    @property
    def header(self) -> etcdserverpb.ResponseHeader: ...
    def __init__(
        self,
        *,
        header: etcdserverpb.ResponseHeader | None = ...,
    ) -> None: ...
