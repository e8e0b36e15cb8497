"""Boots the real kube-apiserver on three members that require a client certificate."""

from pathlib import Path

from tests.etcd.kubernetes.control_plane import CONFIG_MAPS, api_server, client_of, config_map, oarlock_store


async def test_kube_apiserver_stores_updates_and_lists_an_object(tmp_path: Path) -> None:
    async with (
        oarlock_store(tmp_path) as store,
        api_server(tmp_path, store.flags) as server,
        client_of(server) as client,
    ):
        created = (await client.post(CONFIG_MAPS, json=config_map("a", "1"))).raise_for_status().json()
        (await client.put(f"{CONFIG_MAPS}/a", json={**created, "data": {"value": "2"}})).raise_for_status()
        outdated = await client.put(f"{CONFIG_MAPS}/a", json={**created, "data": {"value": "3"}})
        assert outdated.status_code == 409

        latest = (await client.get(CONFIG_MAPS)).raise_for_status().json()
        assert [item["data"] for item in latest["items"]] == [{"value": "2"}]

        # kube-apiserver would silently return to pages if the store did not serve RangeStream.
        metrics = (await client.get("/metrics")).raise_for_status().text.splitlines()
        streams = {line.partition("{")[0] for line in metrics if 'operation="listStream"' in line}
        assert "etcd_requests_total" in streams
        assert "etcd_request_errors_total" not in streams
        assert store.cluster.complaints() == []
