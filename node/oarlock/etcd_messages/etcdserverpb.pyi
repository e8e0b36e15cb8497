# Generated from proto/etcdserverpb.proto by tools/render.py. Do not edit.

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
from oarlock.etcd_messages import mvccpb

DESCRIPTOR: FileDescriptor

class AlarmType:
    NONE: Final = 0
    NOSPACE: Final = 1
    CORRUPT: Final = 2
    @staticmethod
    def Name(number: int) -> str: ...
    @staticmethod
    def Value(name: str) -> int: ...
    @staticmethod
    def values() -> list[int]: ...
NONE: Final = 0
NOSPACE: Final = 1
CORRUPT: Final = 2

class ResponseHeader(Message):
    cluster_id: int
    member_id: int
    revision: int
    raft_term: int
    def __init__(
        self,
        *,
        cluster_id: int | None = ...,
        member_id: int | None = ...,
        revision: int | None = ...,
        raft_term: int | None = ...,
    ) -> None: ...

class RangeRequest(Message):
    class SortOrder:
        NONE: Final = 0
        ASCEND: Final = 1
        DESCEND: Final = 2
        @staticmethod
        def Name(number: int) -> str: ...
        @staticmethod
        def Value(name: str) -> int: ...
        @staticmethod
        def values() -> list[int]: ...
    NONE: Final = 0
    ASCEND: Final = 1
    DESCEND: Final = 2
    class SortTarget:
        KEY: Final = 0
        VERSION: Final = 1
        CREATE: Final = 2
        MOD: Final = 3
        VALUE: Final = 4
        @staticmethod
        def Name(number: int) -> str: ...
        @staticmethod
        def Value(name: str) -> int: ...
        @staticmethod
        def values() -> list[int]: ...
    KEY: Final = 0
    VERSION: Final = 1
    CREATE: Final = 2
    MOD: Final = 3
    VALUE: Final = 4
    key: bytes
    range_end: bytes
    limit: int
    revision: int
    sort_order: int
    sort_target: int
    serializable: bool
    keys_only: bool
    count_only: bool
    min_mod_revision: int
    max_mod_revision: int
    min_create_revision: int
    max_create_revision: int
    def __init__(
        self,
        *,
        key: bytes | None = ...,
        range_end: bytes | None = ...,
        limit: int | None = ...,
        revision: int | None = ...,
        sort_order: int | None = ...,
        sort_target: int | None = ...,
        serializable: bool | None = ...,
        keys_only: bool | None = ...,
        count_only: bool | None = ...,
        min_mod_revision: int | None = ...,
        max_mod_revision: int | None = ...,
        min_create_revision: int | None = ...,
        max_create_revision: int | None = ...,
    ) -> None: ...

class RangeResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    @property
    def kvs(self) -> RepeatedCompositeFieldContainer[mvccpb.KeyValue]: ...
    more: bool
    count: int
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        kvs: Iterable[mvccpb.KeyValue] | None = ...,
        more: bool | None = ...,
        count: int | None = ...,
    ) -> None: ...

class RangeStreamResponse(Message):
    @property
    def range_response(self) -> RangeResponse: ...
    def __init__(
        self,
        *,
        range_response: RangeResponse | None = ...,
    ) -> None: ...

class PutRequest(Message):
    key: bytes
    value: bytes
    lease: int
    prev_kv: bool
    ignore_value: bool
    ignore_lease: bool
    def __init__(
        self,
        *,
        key: bytes | None = ...,
        value: bytes | None = ...,
        lease: int | None = ...,
        prev_kv: bool | None = ...,
        ignore_value: bool | None = ...,
        ignore_lease: bool | None = ...,
    ) -> None: ...

class PutResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    @property
    def prev_kv(self) -> mvccpb.KeyValue: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        prev_kv: mvccpb.KeyValue | None = ...,
    ) -> None: ...

class DeleteRangeRequest(Message):
    key: bytes
    range_end: bytes
    prev_kv: bool
    def __init__(
        self,
        *,
        key: bytes | None = ...,
        range_end: bytes | None = ...,
        prev_kv: bool | None = ...,
    ) -> None: ...

class DeleteRangeResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    deleted: int
    @property
    def prev_kvs(self) -> RepeatedCompositeFieldContainer[mvccpb.KeyValue]: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        deleted: int | None = ...,
        prev_kvs: Iterable[mvccpb.KeyValue] | None = ...,
    ) -> None: ...

class RequestOp(Message):
    @property
    def request_range(self) -> RangeRequest: ...
    @property
    def request_put(self) -> PutRequest: ...
    @property
    def request_delete_range(self) -> DeleteRangeRequest: ...
    @property
    def request_txn(self) -> TxnRequest: ...
    def __init__(
        self,
        *,
        request_range: RangeRequest | None = ...,
        request_put: PutRequest | None = ...,
        request_delete_range: DeleteRangeRequest | None = ...,
        request_txn: TxnRequest | None = ...,
    ) -> None: ...

class ResponseOp(Message):
    @property
    def response_range(self) -> RangeResponse: ...
    @property
    def response_put(self) -> PutResponse: ...
    @property
    def response_delete_range(self) -> DeleteRangeResponse: ...
    @property
    def response_txn(self) -> TxnResponse: ...
    def __init__(
        self,
        *,
        response_range: RangeResponse | None = ...,
        response_put: PutResponse | None = ...,
        response_delete_range: DeleteRangeResponse | None = ...,
        response_txn: TxnResponse | None = ...,
    ) -> None: ...

class Compare(Message):
    class CompareResult:
        EQUAL: Final = 0
        GREATER: Final = 1
        LESS: Final = 2
        NOT_EQUAL: Final = 3
        @staticmethod
        def Name(number: int) -> str: ...
        @staticmethod
        def Value(name: str) -> int: ...
        @staticmethod
        def values() -> list[int]: ...
    EQUAL: Final = 0
    GREATER: Final = 1
    LESS: Final = 2
    NOT_EQUAL: Final = 3
    class CompareTarget:
        VERSION: Final = 0
        CREATE: Final = 1
        MOD: Final = 2
        VALUE: Final = 3
        LEASE: Final = 4
        @staticmethod
        def Name(number: int) -> str: ...
        @staticmethod
        def Value(name: str) -> int: ...
        @staticmethod
        def values() -> list[int]: ...
    VERSION: Final = 0
    CREATE: Final = 1
    MOD: Final = 2
    VALUE: Final = 3
    LEASE: Final = 4
    result: int
    target: int
    key: bytes
    version: int
    create_revision: int
    mod_revision: int
    value: bytes
    lease: int
    range_end: bytes
    def __init__(
        self,
        *,
        result: int | None = ...,
        target: int | None = ...,
        key: bytes | None = ...,
        version: int | None = ...,
        create_revision: int | None = ...,
        mod_revision: int | None = ...,
        value: bytes | None = ...,
        lease: int | None = ...,
        range_end: bytes | None = ...,
    ) -> None: ...

class TxnRequest(Message):
    @property
    def compare(self) -> RepeatedCompositeFieldContainer[Compare]: ...
    @property
    def success(self) -> RepeatedCompositeFieldContainer[RequestOp]: ...
    @property
    def failure(self) -> RepeatedCompositeFieldContainer[RequestOp]: ...
    def __init__(
        self,
        *,
        compare: Iterable[Compare] | None = ...,
        success: Iterable[RequestOp] | None = ...,
        failure: Iterable[RequestOp] | None = ...,
    ) -> None: ...

class TxnResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    succeeded: bool
    @property
    def responses(self) -> RepeatedCompositeFieldContainer[ResponseOp]: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        succeeded: bool | None = ...,
        responses: Iterable[ResponseOp] | None = ...,
    ) -> None: ...

class CompactionRequest(Message):
    revision: int
    physical: bool
    def __init__(
        self,
        *,
        revision: int | None = ...,
        physical: bool | None = ...,
    ) -> None: ...

class CompactionResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
    ) -> None: ...

class WatchRequest(Message):
    @property
    def create_request(self) -> WatchCreateRequest: ...
    @property
    def cancel_request(self) -> WatchCancelRequest: ...
    @property
    def progress_request(self) -> WatchProgressRequest: ...
    def __init__(
        self,
        *,
        create_request: WatchCreateRequest | None = ...,
        cancel_request: WatchCancelRequest | None = ...,
        progress_request: WatchProgressRequest | None = ...,
    ) -> None: ...

class WatchCreateRequest(Message):
    class FilterType:
        NOPUT: Final = 0
        NODELETE: Final = 1
        @staticmethod
        def Name(number: int) -> str: ...
        @staticmethod
        def Value(name: str) -> int: ...
        @staticmethod
        def values() -> list[int]: ...
    NOPUT: Final = 0
    NODELETE: Final = 1
    key: bytes
    range_end: bytes
    start_revision: int
    progress_notify: bool
    @property
    def filters(self) -> RepeatedScalarFieldContainer[int]: ...
    prev_kv: bool
    watch_id: int
    fragment: bool
    def __init__(
        self,
        *,
        key: bytes | None = ...,
        range_end: bytes | None = ...,
        start_revision: int | None = ...,
        progress_notify: bool | None = ...,
        filters: Iterable[int] | None = ...,
        prev_kv: bool | None = ...,
        watch_id: int | None = ...,
        fragment: bool | None = ...,
    ) -> None: ...

class WatchCancelRequest(Message):
    watch_id: int
    def __init__(
        self,
        *,
        watch_id: int | None = ...,
    ) -> None: ...

class WatchProgressRequest(Message):
    def __init__(self) -> None: ...

class WatchResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    watch_id: int
    created: bool
    canceled: bool
    compact_revision: int
    cancel_reason: str
    fragment: bool
    @property
    def events(self) -> RepeatedCompositeFieldContainer[mvccpb.Event]: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        watch_id: int | None = ...,
        created: bool | None = ...,
        canceled: bool | None = ...,
        compact_revision: int | None = ...,
        cancel_reason: str | None = ...,
        fragment: bool | None = ...,
        events: Iterable[mvccpb.Event] | None = ...,
    ) -> None: ...

class LeaseGrantRequest(Message):
    TTL: int
    ID: int
    def __init__(
        self,
        *,
        TTL: int | None = ...,
        ID: int | None = ...,
    ) -> None: ...

class LeaseGrantResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    ID: int
    TTL: int
    error: str
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        ID: int | None = ...,
        TTL: int | None = ...,
        error: str | None = ...,
    ) -> None: ...

class LeaseRevokeRequest(Message):
    ID: int
    def __init__(
        self,
        *,
        ID: int | None = ...,
    ) -> None: ...

class LeaseRevokeResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
    ) -> None: ...

class LeaseKeepAliveRequest(Message):
    ID: int
    def __init__(
        self,
        *,
        ID: int | None = ...,
    ) -> None: ...

class LeaseKeepAliveResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    ID: int
    TTL: int
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        ID: int | None = ...,
        TTL: int | None = ...,
    ) -> None: ...

class LeaseTimeToLiveRequest(Message):
    ID: int
    keys: bool
    def __init__(
        self,
        *,
        ID: int | None = ...,
        keys: bool | None = ...,
    ) -> None: ...

class LeaseTimeToLiveResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    ID: int
    TTL: int
    grantedTTL: int
    @property
    def keys(self) -> RepeatedScalarFieldContainer[bytes]: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        ID: int | None = ...,
        TTL: int | None = ...,
        grantedTTL: int | None = ...,
        keys: Iterable[bytes] | None = ...,
    ) -> None: ...

class LeaseLeasesRequest(Message):
    def __init__(self) -> None: ...

class LeaseStatus(Message):
    ID: int
    def __init__(
        self,
        *,
        ID: int | None = ...,
    ) -> None: ...

class LeaseLeasesResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    @property
    def leases(self) -> RepeatedCompositeFieldContainer[LeaseStatus]: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        leases: Iterable[LeaseStatus] | None = ...,
    ) -> None: ...

class Member(Message):
    ID: int
    name: str
    @property
    def peerURLs(self) -> RepeatedScalarFieldContainer[str]: ...
    @property
    def clientURLs(self) -> RepeatedScalarFieldContainer[str]: ...
    isLearner: bool
    def __init__(
        self,
        *,
        ID: int | None = ...,
        name: str | None = ...,
        peerURLs: Iterable[str] | None = ...,
        clientURLs: Iterable[str] | None = ...,
        isLearner: bool | None = ...,
    ) -> None: ...

class MemberAddRequest(Message):
    @property
    def peerURLs(self) -> RepeatedScalarFieldContainer[str]: ...
    isLearner: bool
    def __init__(
        self,
        *,
        peerURLs: Iterable[str] | None = ...,
        isLearner: bool | None = ...,
    ) -> None: ...

class MemberAddResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    @property
    def member(self) -> Member: ...
    @property
    def members(self) -> RepeatedCompositeFieldContainer[Member]: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        member: Member | None = ...,
        members: Iterable[Member] | None = ...,
    ) -> None: ...

class MemberRemoveRequest(Message):
    ID: int
    def __init__(
        self,
        *,
        ID: int | None = ...,
    ) -> None: ...

class MemberRemoveResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    @property
    def members(self) -> RepeatedCompositeFieldContainer[Member]: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        members: Iterable[Member] | None = ...,
    ) -> None: ...

class MemberUpdateRequest(Message):
    ID: int
    @property
    def peerURLs(self) -> RepeatedScalarFieldContainer[str]: ...
    def __init__(
        self,
        *,
        ID: int | None = ...,
        peerURLs: Iterable[str] | None = ...,
    ) -> None: ...

class MemberUpdateResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    @property
    def members(self) -> RepeatedCompositeFieldContainer[Member]: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        members: Iterable[Member] | None = ...,
    ) -> None: ...

class MemberListRequest(Message):
    linearizable: bool
    def __init__(
        self,
        *,
        linearizable: bool | None = ...,
    ) -> None: ...

class MemberListResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    @property
    def members(self) -> RepeatedCompositeFieldContainer[Member]: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        members: Iterable[Member] | None = ...,
    ) -> None: ...

class MemberPromoteRequest(Message):
    ID: int
    def __init__(
        self,
        *,
        ID: int | None = ...,
    ) -> None: ...

class MemberPromoteResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    @property
    def members(self) -> RepeatedCompositeFieldContainer[Member]: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        members: Iterable[Member] | None = ...,
    ) -> None: ...

class AlarmRequest(Message):
    class AlarmAction:
        GET: Final = 0
        ACTIVATE: Final = 1
        DEACTIVATE: Final = 2
        @staticmethod
        def Name(number: int) -> str: ...
        @staticmethod
        def Value(name: str) -> int: ...
        @staticmethod
        def values() -> list[int]: ...
    GET: Final = 0
    ACTIVATE: Final = 1
    DEACTIVATE: Final = 2
    action: int
    memberID: int
    alarm: int
    def __init__(
        self,
        *,
        action: int | None = ...,
        memberID: int | None = ...,
        alarm: int | None = ...,
    ) -> None: ...

class AlarmMember(Message):
    memberID: int
    alarm: int
    def __init__(
        self,
        *,
        memberID: int | None = ...,
        alarm: int | None = ...,
    ) -> None: ...

class AlarmResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    @property
    def alarms(self) -> RepeatedCompositeFieldContainer[AlarmMember]: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        alarms: Iterable[AlarmMember] | None = ...,
    ) -> None: ...

class StatusRequest(Message):
    def __init__(self) -> None: ...

class DowngradeInfo(Message):
    enabled: bool
    targetVersion: str
    def __init__(
        self,
        *,
        enabled: bool | None = ...,
        targetVersion: str | None = ...,
    ) -> None: ...

class StatusResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    version: str
    dbSize: int
    leader: int
    raftIndex: int
    raftTerm: int
    raftAppliedIndex: int
    @property
    def errors(self) -> RepeatedScalarFieldContainer[str]: ...
    dbSizeInUse: int
    isLearner: bool
    storageVersion: str
    dbSizeQuota: int
    @property
    def downgradeInfo(self) -> DowngradeInfo: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        version: str | None = ...,
        dbSize: int | None = ...,
        leader: int | None = ...,
        raftIndex: int | None = ...,
        raftTerm: int | None = ...,
        raftAppliedIndex: int | None = ...,
        errors: Iterable[str] | None = ...,
        dbSizeInUse: int | None = ...,
        isLearner: bool | None = ...,
        storageVersion: str | None = ...,
        dbSizeQuota: int | None = ...,
        downgradeInfo: DowngradeInfo | None = ...,
    ) -> None: ...

class DefragmentRequest(Message):
    def __init__(self) -> None: ...

class DefragmentResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
    ) -> None: ...

class HashRequest(Message):
    def __init__(self) -> None: ...

class HashResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    hash: int
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        hash: int | None = ...,
    ) -> None: ...

class HashKVRequest(Message):
    revision: int
    def __init__(
        self,
        *,
        revision: int | None = ...,
    ) -> None: ...

class HashKVResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    hash: int
    compact_revision: int
    hash_revision: int
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        hash: int | None = ...,
        compact_revision: int | None = ...,
        hash_revision: int | None = ...,
    ) -> None: ...

class SnapshotRequest(Message):
    def __init__(self) -> None: ...

class SnapshotResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    remaining_bytes: int
    blob: bytes
    version: str
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        remaining_bytes: int | None = ...,
        blob: bytes | None = ...,
        version: str | None = ...,
    ) -> None: ...

class MoveLeaderRequest(Message):
    targetID: int
    def __init__(
        self,
        *,
        targetID: int | None = ...,
    ) -> None: ...

class MoveLeaderResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
    ) -> None: ...

class DowngradeRequest(Message):
    class DowngradeAction:
        VALIDATE: Final = 0
        ENABLE: Final = 1
        CANCEL: Final = 2
        @staticmethod
        def Name(number: int) -> str: ...
        @staticmethod
        def Value(name: str) -> int: ...
        @staticmethod
        def values() -> list[int]: ...
    VALIDATE: Final = 0
    ENABLE: Final = 1
    CANCEL: Final = 2
    action: int
    version: str
    def __init__(
        self,
        *,
        action: int | None = ...,
        version: str | None = ...,
    ) -> None: ...

class DowngradeResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    version: str
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        version: str | None = ...,
    ) -> None: ...

class AuthEnableRequest(Message):
    def __init__(self) -> None: ...

class AuthDisableRequest(Message):
    def __init__(self) -> None: ...

class AuthStatusRequest(Message):
    def __init__(self) -> None: ...

class AuthUserListRequest(Message):
    def __init__(self) -> None: ...

class AuthRoleListRequest(Message):
    def __init__(self) -> None: ...

class AuthenticateRequest(Message):
    name: str
    password: str
    def __init__(
        self,
        *,
        name: str | None = ...,
        password: str | None = ...,
    ) -> None: ...

class AuthUserAddRequest(Message):
    name: str
    password: str
    @property
    def options(self) -> authpb.UserAddOptions: ...
    hashedPassword: str
    def __init__(
        self,
        *,
        name: str | None = ...,
        password: str | None = ...,
        options: authpb.UserAddOptions | None = ...,
        hashedPassword: str | None = ...,
    ) -> None: ...

class AuthUserGetRequest(Message):
    name: str
    def __init__(
        self,
        *,
        name: str | None = ...,
    ) -> None: ...

class AuthUserDeleteRequest(Message):
    name: str
    def __init__(
        self,
        *,
        name: str | None = ...,
    ) -> None: ...

class AuthRoleAddRequest(Message):
    name: str
    def __init__(
        self,
        *,
        name: str | None = ...,
    ) -> None: ...

class AuthUserChangePasswordRequest(Message):
    name: str
    password: str
    hashedPassword: str
    def __init__(
        self,
        *,
        name: str | None = ...,
        password: str | None = ...,
        hashedPassword: str | None = ...,
    ) -> None: ...

class AuthUserGrantRoleRequest(Message):
    user: str
    role: str
    def __init__(
        self,
        *,
        user: str | None = ...,
        role: str | None = ...,
    ) -> None: ...

class AuthUserRevokeRoleRequest(Message):
    name: str
    role: str
    def __init__(
        self,
        *,
        name: str | None = ...,
        role: str | None = ...,
    ) -> None: ...

class AuthRoleGetRequest(Message):
    role: str
    def __init__(
        self,
        *,
        role: str | None = ...,
    ) -> None: ...

class AuthRoleDeleteRequest(Message):
    role: str
    def __init__(
        self,
        *,
        role: str | None = ...,
    ) -> None: ...

class AuthRoleGrantPermissionRequest(Message):
    name: str
    @property
    def perm(self) -> authpb.Permission: ...
    def __init__(
        self,
        *,
        name: str | None = ...,
        perm: authpb.Permission | None = ...,
    ) -> None: ...

class AuthRoleRevokePermissionRequest(Message):
    role: str
    key: bytes
    range_end: bytes
    def __init__(
        self,
        *,
        role: str | None = ...,
        key: bytes | None = ...,
        range_end: bytes | None = ...,
    ) -> None: ...

class AuthStatusResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    enabled: bool
    authRevision: int
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        enabled: bool | None = ...,
        authRevision: int | None = ...,
    ) -> None: ...

class AuthenticateResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    token: str
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        token: str | None = ...,
    ) -> None: ...

class AuthUserGetResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    @property
    def roles(self) -> RepeatedScalarFieldContainer[str]: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        roles: Iterable[str] | None = ...,
    ) -> None: ...

class AuthRoleListResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    @property
    def roles(self) -> RepeatedScalarFieldContainer[str]: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        roles: Iterable[str] | None = ...,
    ) -> None: ...

class AuthUserListResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    @property
    def users(self) -> RepeatedScalarFieldContainer[str]: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        users: Iterable[str] | None = ...,
    ) -> None: ...

class AuthRoleGetResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    @property
    def perm(self) -> RepeatedCompositeFieldContainer[authpb.Permission]: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
        perm: Iterable[authpb.Permission] | None = ...,
    ) -> None: ...

class AuthEnableResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
    ) -> None: ...

class AuthDisableResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
    ) -> None: ...

class AuthUserAddResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
    ) -> None: ...

class AuthUserDeleteResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
    ) -> None: ...

class AuthUserChangePasswordResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
    ) -> None: ...

class AuthUserGrantRoleResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
    ) -> None: ...

class AuthUserRevokeRoleResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
    ) -> None: ...

class AuthRoleAddResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
    ) -> None: ...

class AuthRoleDeleteResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
    ) -> None: ...

class AuthRoleGrantPermissionResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
    ) -> None: ...

class AuthRoleRevokePermissionResponse(Message):
    @property
    def header(self) -> ResponseHeader: ...
    def __init__(
        self,
        *,
        header: ResponseHeader | None = ...,
    ) -> None: ...
