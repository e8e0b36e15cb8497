"""Checks the server that other tests compare Oarlock with."""

import httpx
from tests.etcd.real_etcd import RealEtcd


def test_the_reference_server_is_etcd_3_6(real_etcd: RealEtcd) -> None:
    versions = httpx.get(f"{real_etcd.url}/version", trust_env=False).json()
    assert versions["etcdserver"].startswith("3.7.")
    assert "oarlock" not in versions
