"""Runs the functional tests of etcd3gw against a follower of an Oarlock cluster."""

import asyncio
import re
import subprocess
from pathlib import Path

import pytest
from tests.etcd.gateway import programs
from tests.support.process_cluster import cluster

pytestmark = pytest.mark.long


TESTS = """
    client_keys_with_metadata_and_no_value client_keys_with_metadata_and_value client_lease client_lease_with_keys
    client_lock_acquire_release client_locks client_members client_status client_with_keys_and_values create_fail
    create_success create_with_lease_success get_and_delete_prefix get_prefix_sort_order
    get_prefix_sort_order_explicit_sort_target_key get_prefix_sort_order_explicit_sort_target_rev replace_fail
    replace_success sequential_watch_prefix_once watch_huge_payload watch_key watch_prefix watch_unicode
""".split()  # noqa: SIM905

ROUTES = ("kv/put", "kv/range", "kv/deleterange", "kv/txn", "watch", "lease/keepalive", "maintenance/status")


async def test_all_functional_tests_of_etcd3gw_pass(tmp_path: Path) -> None:
    command = [programs.build(), "-I", "-m", "unittest", "-v", "etcd3gw.tests.test_etcd3gw"]
    async with cluster(tmp_path, "a", "b", "c") as members:
        leader = await members.leader()
        member = next(member for name, member in members.members.items() if name != leader)
        async with asyncio.timeout(30):
            while (await members.status(member.name))["cluster_version"] < 4:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        environment = {"TOOZ_TEST_HTTP_URL": member.client_url, "TOOZ_TEST_ETCD_PORT": member.client_url.split(":")[-1]}
        done = await asyncio.to_thread(
            subprocess.run, command, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=240
        )
        assert done.returncode == 0, done.stderr
        # The tests are skipped if no server responds. The last line then says "OK (skipped=N)".
        assert re.search(r"^Ran 23 tests in \S+\n\nOK\n\Z", done.stderr, re.MULTILINE), done.stderr
        assert sorted(set(re.findall(r"TestEtcd3Gateway\.test_(\w+)", done.stderr))) == TESTS

        metrics = (await members.http.get(f"{member.ops_url}/metrics")).text
        for route in ROUTES:
            assert f'oarlock_http_requests_total{{code="200",route="POST /v3/{route}"}}' in metrics
        assert (await members.http.get(f"{members.members[leader].client_url}/v1/kv/foo2")).content == b"bar2"
        assert members.complaints() == []
