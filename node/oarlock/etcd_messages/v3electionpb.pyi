# Generated from proto/v3electionpb.proto by tools/render.py. Do not edit.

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
from oarlock.etcd_messages import mvccpb

DESCRIPTOR: FileDescriptor

class LeaderKey(Message):
    name: bytes
    key: bytes
    rev: int
    lease: int
    def __init__(
        self,
        *,
        name: bytes | None = ...,
        key: bytes | None = ...,
        rev: int | None = ...,
        lease: int | None = ...,
    ) -> None: ...

class CampaignRequest(Message):
    name: bytes
    lease: int
    value: bytes
    def __init__(
        self,
        *,
        name: bytes | None = ...,
        lease: int | None = ...,
        value: bytes | None = ...,
    ) -> None: ...

class CampaignResponse(Message):
    @property
    def header(self) -> etcdserverpb.ResponseHeader: ...
    @property
    def leader(self) -> LeaderKey: ...
    def __init__(
        self,
        *,
        header: etcdserverpb.ResponseHeader | None = ...,
        leader: LeaderKey | None = ...,
    ) -> None: ...

class ProclaimRequest(Message):
    @property
    def leader(self) -> LeaderKey: ...
    value: bytes
    def __init__(
        self,
        *,
        leader: LeaderKey | None = ...,
        value: bytes | None = ...,
    ) -> None: ...

class ProclaimResponse(Message):
    @property
    def header(self) -> etcdserverpb.ResponseHeader: ...
    def __init__(
        self,
        *,
        header: etcdserverpb.ResponseHeader | None = ...,
    ) -> None: ...

class LeaderRequest(Message):
    name: bytes
    def __init__(
        self,
        *,
        name: bytes | None = ...,
    ) -> None: ...

class LeaderResponse(Message):
    @property
    def header(self) -> etcdserverpb.ResponseHeader: ...
    @property
    def kv(self) -> mvccpb.KeyValue: ...
    def __init__(
        self,
        *,
        header: etcdserverpb.ResponseHeader | None = ...,
        kv: mvccpb.KeyValue | None = ...,
    ) -> None: ...

class ResignRequest(Message):
    @property
    def leader(self) -> LeaderKey: ...
    def __init__(
        self,
        *,
        leader: LeaderKey | None = ...,
    ) -> None: ...

class ResignResponse(Message):
    @property
    def header(self) -> etcdserverpb.ResponseHeader: ...
    def __init__(
        self,
        *,
        header: etcdserverpb.ResponseHeader | None = ...,
    ) -> None: ...
