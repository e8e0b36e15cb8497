"""Fake members and backup orders for the tests that write to a backup store."""

import base64
import contextlib
import hashlib
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

from tests.support.backup_files import intact_backup

from oarlock.object_store.interface import BackupStore
from oarlock.wire.admin_models import PeerModel, Role, State, StatusResponse
from oarlock_operator.admin_client import MemberError
from oarlock_operator.api.backup import Destination
from oarlock_operator.backups.job_protocol import BackupManifest, BackupOwner, JobOrder
from oarlock_operator.backups.worker.run_backup import take_backup
from oarlock_operator.state.observed import Endpoint

DESTINATION = Destination.model_validate({"persistentVolumeClaim": {"claimName": "backups"}})


class Members:
    """Three fake members, of which the first is the leader."""

    def __init__(self) -> None:
        self.index, self.leads, self.differs = 7, True, False
        self.snapshots = dict.fromkeys("abc", intact_backup())

    async def status(self, endpoint: Endpoint) -> StatusResponse:
        first = endpoint.ip == "a"
        peer = PeerModel(match_index=7, contact_age_seconds=0, progress="replicate", diverged=self.differs)
        return StatusResponse.model_construct(
            node_id=endpoint.ip,
            role=Role.LEADER if first and self.leads else Role.FOLLOWER,
            state=State.PARTICIPATING,
            term=1,
            cluster_id="c",
            applied_index=7,
            peers={"b": peer} if first else {},
            version="1",
        )

    async def barrier(self, endpoint: Endpoint) -> Any:
        return SimpleNamespace(index=7, term=1)

    @contextlib.asynccontextmanager
    async def snapshot_file(self, endpoint: Endpoint, state_bytes: int) -> AsyncIterator[Any]:
        if endpoint.ip not in self.snapshots:
            raise MemberError("the disk is full", "out_of_space", 507)
        data = self.snapshots[endpoint.ip]

        async def parts(size: int) -> AsyncIterator[bytes]:
            yield data

        digest = base64.b64encode(hashlib.sha256(data).digest()).decode()
        headers = {"content-length": str(len(data)), "repr-digest": f"sha-256=:{digest}:"}
        headers |= {"oarlock-snapshot-index": str(self.index), "oarlock-snapshot-term": "1"}
        yield SimpleNamespace(headers=headers, aiter_raw=parts)


async def taken(members: Members, kept: BackupStore) -> BackupManifest:
    order = JobOrder(
        action="take", backup="default/one", uid="uid", cluster="demo", destination=DESTINATION, directory="d"
    )
    endpoints = [Endpoint(ip, "token") for ip in "abc"]
    now = datetime(2026, 1, 1, tzinfo=UTC)
    return await take_backup(order, endpoints, members, kept, lambda: now, lambda sent, size: None)  # type: ignore[arg-type]


PROD = BackupOwner(namespace="prod", cluster="demo", backup="nightly")


def order(action: Any, owner: BackupOwner, directory: str = "demo/1", uid: str = "uid") -> JobOrder:
    name = f"{owner.namespace}/{owner.backup}"
    return JobOrder(
        action=action, backup=name, uid=uid, cluster="demo", destination=DESTINATION, directory=directory, owner=owner
    )
