"""Lists the procedures of etcd's API. A method that Oarlock does not support gets a procedure that explains why."""

from functools import partial
from typing import Final, NoReturn

from google.protobuf import message_factory
from google.protobuf.descriptor import MethodDescriptor

from oarlock.api.etcd.cluster import ClusterService
from oarlock.api.etcd.errors import own_error
from oarlock.api.etcd.hashes import HashService
from oarlock.api.etcd.headers import Headers
from oarlock.api.etcd.health import HealthService
from oarlock.api.etcd.kv import KvService
from oarlock.api.etcd.leases import LeaseService
from oarlock.api.etcd.locks import LockService
from oarlock.api.etcd.request import Procedure, Rpc
from oarlock.api.etcd.snapshot import SnapshotService
from oarlock.api.etcd.users import AuthService, UserService
from oarlock.api.etcd.watch_stream import WatchService
from oarlock.api.limits import Limits
from oarlock.api.rpc import Code
from oarlock.etcd_messages import FILES
from oarlock.runtime.lifecycle.client_lifecycle import Kind
from oarlock.service.consensus import Consensus
from oarlock.service.kv.first_revision import FirstRevision
from oarlock.service.store import Store
from oarlock.service.users import Users

_ALTERNATIVES: Final = {
    "MemberAdd": "use `oarlock member add`",
    "MemberRemove": "use `oarlock member remove`",
    "MemberUpdate": "use `oarlock member move`",
    "MemberPromote": "use `oarlock member promote`",
    "Snapshot": "an etcd snapshot cannot hold the data of a custom state machine, so use `oarlock snapshot save`",
    "Downgrade": "to return to an older release, restore a backup with `oarlock cluster bootstrap --from`",
    "Health.List": "use Check",
}
"""What to do instead of each unsupported method."""


def all_procedures(
    consensus: Consensus, store: Store | None, headers: Headers, limits: Limits, first_revision: FirstRevision
) -> list[Procedure]:
    """Returns one procedure for every method in the descriptors."""
    procedures = ClusterService(consensus, headers, limits, first_revision).procedures()
    procedures += HealthService(consensus.node).procedures()
    users = Users(consensus)
    procedures += AuthService(consensus, users, headers).procedures()
    procedures += UserService(users, headers).procedures()
    if store is not None:
        procedures += KvService(store, headers, limits.max_txn_operations).procedures()
        procedures += LeaseService(store, headers).procedures()
        procedures += LockService(store, headers).procedures()
        procedures += HashService(store, headers).procedures()
        procedures += WatchService(store, headers).procedures()
        procedures += SnapshotService(consensus.node, limits).procedures()
    served = {procedure.path for procedure in procedures}
    services = [service for file in FILES for service in file.services_by_name.values()]
    methods = [method for service in services for method in service.methods if _path(method) not in served]
    return procedures + [_rejecting_procedure(method, consensus.node.machine.name) for method in methods]


def _path(method: MethodDescriptor) -> str:
    return f"/{method.containing_service.full_name}/{method.name}"


def _rejecting_procedure(method: MethodDescriptor, machine: str) -> Procedure:
    alternative = _ALTERNATIVES.get(method.name) or _ALTERNATIVES.get(f"{method.containing_service.name}.{method.name}")
    if alternative:
        message = f"{method.name} is not supported; {alternative}"
    else:
        message = (
            f"this cluster runs the custom state machine {machine}, so it has no key-value API;"
            " call its commands and queries under /v1"
        )
    request_type = message_factory.GetMessageClass(method.input_type)
    return Procedure(
        _path(method), request_type, partial(_reject, message), uses_store=False, public=True, kind=Kind.STATUS
    )


async def _reject(message: str, rpc: Rpc, request: object) -> NoReturn:
    raise own_error(Code.UNIMPLEMENTED, f"oarlock: {message}")
