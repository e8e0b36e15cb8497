"""Makes the calls of Kamaji's `internal/datastore/etcd.go`, and runs a real kube-apiserver as one of the tenants.

Kamaji itself does not run. The certificates follow docs/run/security.md.
"""

from dataclasses import replace
from pathlib import Path

import grpc
import pytest
from tests.apiserver.server import ApiServer
from tests.etcd import real_etcd
from tests.etcd.kubernetes.control_plane import (
    CONFIG_MAPS,
    OarlockStore,
    api_server,
    client_of,
    config_map,
    oarlock_store,
)
from tests.support.etcd_client import EtcdClient, status_of
from tests.support.etcd_users import DENIED
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.long


def connect(store: OarlockStore) -> EtcdClient:
    files = (store.server_ca, store.client.key, store.client.certificate)
    credentials = grpc.ssl_channel_credentials(*(file.read_bytes() for file in files))
    return EtcdClient(store.cluster.members["a"].client_url, credentials=credentials)


def keys_of(tenant: str) -> dict[str, bytes]:
    return {"key": f"/{tenant}/".encode(), "range_end": f"/{tenant}0".encode()}


def create_tenant(root: EtcdClient, name: str) -> None:
    assert root.call("AuthStatus").enabled
    assert status_of(root.call, "UserGet", name=name) == ("FAILED_PRECONDITION", "etcdserver: user name not found")
    root.call("UserAdd", name=name, password="ignored", options={"no_password": True})
    assert status_of(root.call, "RoleGet", role=name) == ("FAILED_PRECONDITION", "etcdserver: role name not found")
    root.call("RoleAdd", name=name)
    root.call("RoleGrantPermission", name=name, perm={"permType": "READWRITE", **keys_of(name)})
    root.call("UserGrantRole", user=name, role=name)
    assert root.call("UserGet", name=name).roles == [name]


def delete_tenant(root: EtcdClient, name: str) -> None:
    root.call("RoleDelete", role=name)
    assert root.call("DeleteRange", **keys_of(name)).deleted
    root.call("UserDelete", name=name)


@pytest.mark.long
async def test_a_tenant_is_created_isolated_and_deleted(tmp_path: Path) -> None:
    async with oarlock_store(tmp_path, "--allow-auth-setup", keeps_all_revisions=False) as members:
        bundle = tmp_path / "bundle.pem"
        bundle.write_bytes(members.client_ca.file.read_bytes() + members.server_ca.read_bytes())
        store = replace(members, server_ca=bundle)
        tenant = store.as_client("cp-a")
        with (
            connect(store.as_client("root")) as root,
            connect(tenant) as own,
            connect(store.as_client("cp-aa")) as other,
        ):
            root.call("UserAdd", name="root", options={"no_password": True})
            root.call("UserGrantRole", user="root", role="root")
            root.call("AuthEnable")
            for name in ("cp-a", "cp-aa"):
                create_tenant(root, name)
            other.call("Put", key=b"/cp-aa/secrets/default/private", value=b"private")
            flags = [*tenant.flags, "--etcd-compaction-interval=0"]
            async with (
                api_server(tmp_path / "own", [*flags, "--etcd-prefix=/cp-a"]) as server,
                client_of(server) as client,
            ):

                async def has_default_namespace() -> bool:
                    return (await client.get("/api/v1/namespaces/default")).is_success

                await async_wait_until(has_default_namespace)
                (await client.post(CONFIG_MAPS, json=config_map("mine", "1"))).raise_for_status()
                assert "permission denied" not in (server.state / "kube-apiserver.log").read_text()
            assert own.call("Range", key=b"/cp-a/configmaps/default/mine").count == 1
            assert status_of(other.call, "Range", **keys_of("cp-a")) == DENIED
            assert status_of(own.call, "Range", **keys_of("cp-aa")) == DENIED

            # A kube-apiserver that is pointed at the other tenant's prefix is denied too.
            misdirected = ApiServer(
                Path(real_etcd.command()[0]).parent, tmp_path / "other", [*flags, "--etcd-prefix=/cp-aa"]
            )

            async def is_denied() -> bool:
                return DENIED[1] in (misdirected.state / "kube-apiserver.log").read_text()

            try:
                misdirected.start()
                await async_wait_until(is_denied, seconds=120)
            finally:
                misdirected.stop()
                misdirected.http.close()

            delete_tenant(root, "cp-a")
            assert status_of(own.call, "Range", **keys_of("cp-a"))[0] == "UNAUTHENTICATED"
            assert other.call("Range", **keys_of("cp-aa")).count == 1
            create_tenant(root, "cp-a")
            assert own.call("Range", **keys_of("cp-a")).count == 0
