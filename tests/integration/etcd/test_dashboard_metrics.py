"""Tests the series that etcd's dashboard needs in addition to those of its alerts."""

from pathlib import Path

import httpx
from prometheus_client.parser import text_string_to_metric_families
from tests.integration.support.shared_cluster import shared_cluster
from tests.support.etcd_client import EtcdClient
from tests.support.waiting import wait_until


def test_calls_open_streams_and_peer_traffic_are_exported(tmp_path: Path) -> None:
    with shared_cluster(tmp_path, "a", "b", options=["--etcd-metrics"]) as shared, EtcdClient(shared.urls[0]) as client:

        def total(name: str, **labels: str) -> float:
            text = httpx.get(f"{shared.urls[0]}/metrics", trust_env=False, timeout=30).text
            samples = [sample for family in text_string_to_metric_families(text) for sample in family.samples]
            values = [one.value for one in samples if one.name == name and labels.items() <= one.labels.items()]
            assert values, f"{name} has no series with {labels}"
            return sum(values)

        def calls(method: str) -> list[float]:
            return [total(f"grpc_server_{stage}_total", grpc_method=method) for stage in ("started", "handled")]

        client.call("Put", key=b"k")
        stream = client.stream("Watch")
        stream.send(create_request={"key": b"k"})
        assert stream.receive().created
        assert (calls("Put"), calls("Watch")) == ([1, 1], [1, 0])
        stream.cancel()
        wait_until(lambda: calls("Watch") == [1, 1])
        for direction in ("sent", "received"):
            earlier = total("oarlock_peer_bytes_total", direction=direction)
            assert 0 < earlier <= total(f"etcd_network_peer_{direction}_bytes_total")
