"""Maps the paths of the JSON gateway to the methods of etcd's API."""

from typing import Final, NamedTuple

from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass

from oarlock.etcd_messages import POOL

_PATHS: Final = {
    "etcdserverpb.KV": {
        "kv/range": "Range",
        "kv/put": "Put",
        "kv/deleterange": "DeleteRange",
        "kv/txn": "Txn",
        "kv/compaction": "Compact",
    },
    "etcdserverpb.Watch": {"watch": "Watch"},
    "etcdserverpb.Lease": {
        "lease/grant": "LeaseGrant",
        "lease/revoke": "LeaseRevoke",
        "lease/keepalive": "LeaseKeepAlive",
        "lease/timetolive": "LeaseTimeToLive",
        "lease/leases": "LeaseLeases",
        "kv/lease/revoke": "LeaseRevoke",
        "kv/lease/timetolive": "LeaseTimeToLive",
        "kv/lease/leases": "LeaseLeases",
    },
    "etcdserverpb.Cluster": {
        "cluster/member/add": "MemberAdd",
        "cluster/member/remove": "MemberRemove",
        "cluster/member/update": "MemberUpdate",
        "cluster/member/list": "MemberList",
        "cluster/member/promote": "MemberPromote",
    },
    "etcdserverpb.Maintenance": {
        "maintenance/alarm": "Alarm",
        "maintenance/status": "Status",
        "maintenance/defragment": "Defragment",
        "maintenance/hash": "Hash",
        "maintenance/hashkv": "HashKV",
        "maintenance/snapshot": "Snapshot",
        "maintenance/transfer-leadership": "MoveLeader",
        "maintenance/downgrade": "Downgrade",
    },
    "etcdserverpb.Auth": {
        "auth/enable": "AuthEnable",
        "auth/disable": "AuthDisable",
        "auth/status": "AuthStatus",
        "auth/authenticate": "Authenticate",
        "auth/user/add": "UserAdd",
        "auth/user/get": "UserGet",
        "auth/user/list": "UserList",
        "auth/user/delete": "UserDelete",
        "auth/user/changepw": "UserChangePassword",
        "auth/user/grant": "UserGrantRole",
        "auth/user/revoke": "UserRevokeRole",
        "auth/role/add": "RoleAdd",
        "auth/role/get": "RoleGet",
        "auth/role/list": "RoleList",
        "auth/role/delete": "RoleDelete",
        "auth/role/grant": "RoleGrantPermission",
        "auth/role/revoke": "RoleRevokePermission",
    },
    "v3lockpb.Lock": {"lock/lock": "Lock", "lock/unlock": "Unlock"},
    "v3electionpb.Election": {
        "election/campaign": "Campaign",
        "election/proclaim": "Proclaim",
        "election/leader": "Leader",
        "election/observe": "Observe",
        "election/resign": "Resign",
    },
}

_OPEN_ENDED: Final = ("Watch", "Observe", "Lock", "Campaign")
_READS: Final = (
    *("Range", "Watch", "LeaseTimeToLive", "LeaseLeases", "MemberList", "Status", "Hash", "HashKV", "Snapshot"),
    *("AuthStatus", "Authenticate", "UserGet", "UserList", "RoleGet", "RoleList", "Leader", "Observe"),
)


class Route(NamedTuple):
    label: str  # The request is counted under this name.
    method_path: str
    request_type: type[Message]
    response_type: type[Message]
    open_ended: bool  # True if a call can last until its client disconnects
    is_strict: bool  # True unless the method only reads. A request is then rejected if a part of it would be ignored.


def _route(path: str, service: str, name: str) -> Route:
    method = POOL.FindServiceByName(service).methods_by_name[name]
    request_type, response_type = GetMessageClass(method.input_type), GetMessageClass(method.output_type)
    label, method_path = f"POST /v3/{path}", f"/{service}/{name}"
    return Route(label, method_path, request_type, response_type, name in _OPEN_ENDED, name not in _READS)


PREFIXES: Final = (b"/v3/", b"/v3beta/")

ROUTES: Final = {
    prefix + path.encode(): _route(path, service, name)
    for service, paths in _PATHS.items()
    for path, name in paths.items()
    for prefix in PREFIXES
}
