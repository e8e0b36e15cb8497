# Generated from proto/healthpb.proto by tools/render.py. Do not edit.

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

class HealthCheckRequest(Message):
    service: str
    def __init__(
        self,
        *,
        service: str | None = ...,
    ) -> None: ...

class HealthCheckResponse(Message):
    class ServingStatus:
        UNKNOWN: Final = 0
        SERVING: Final = 1
        NOT_SERVING: Final = 2
        SERVICE_UNKNOWN: Final = 3
        @staticmethod
        def Name(number: int) -> str: ...
        @staticmethod
        def Value(name: str) -> int: ...
        @staticmethod
        def values() -> list[int]: ...
    UNKNOWN: Final = 0
    SERVING: Final = 1
    NOT_SERVING: Final = 2
    SERVICE_UNKNOWN: Final = 3
    status: int
    def __init__(
        self,
        *,
        status: int | None = ...,
    ) -> None: ...

class HealthListRequest(Message):
    def __init__(self) -> None: ...

class HealthListResponse(Message):
    @property
    def statuses(self) -> MessageMap[str, HealthCheckResponse]: ...
    def __init__(
        self,
        *,
        statuses: Mapping[str, HealthCheckResponse] | None = ...,
    ) -> None: ...
