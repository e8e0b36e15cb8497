"""A real Prometheus (Debian's) for a test, on a port and in a directory of its own.

Rule of this module: it asks by PromQL only, as an alert would; a metric that Prometheus cannot use does not exist.
"""

import contextlib
import json
import math
import pathlib
import socket
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any

import httpx
from tests.e2e.cluster import until

Sample = dict[str, float]


@dataclass(frozen=True)
class Prometheus:
    url: str
    http: httpx.Client

    def ask(self, query: str, by: str = "member", at: float | None = None) -> Sample:
        """The instant vector of `query`, now or `at` (seconds since the epoch), each value by its label `by`; NaN is
        left out."""
        asked = {"query": query} | ({} if at is None else {"time": str(at)})
        response = self.http.get(f"{self.url}/api/v1/query", params=asked).raise_for_status()
        rows = response.json()["data"]["result"]
        values = {row["metric"].get(by, ""): float(row["value"][1]) for row in rows}
        return {label: value for label, value in values.items() if not math.isnan(value)}

    def over(self, query: str, begin: float, end: float, step: int = 1) -> list[dict[str, Any]]:
        """Its series from `begin` to `end` (seconds since the epoch), with a value every `step` seconds."""
        when = {"start": begin, "end": end, "step": step}
        response = self.http.get(f"{self.url}/api/v1/query_range", params={"query": query, **when})
        rows: list[dict[str, Any]] = response.raise_for_status().json()["data"]["result"]
        return rows

    def label_values(self, series: str, label: str) -> set[str]:
        """What `label` is among the series that fit."""
        where = f"{self.url}/api/v1/label/{label}/values"
        return set(self.http.get(where, params={"match[]": series}).raise_for_status().json()["data"])

    def total(self, query: str) -> float:
        return sum(self.ask(f"sum({query})", by="").values())

    def names(self, job: str) -> set[str]:
        """Of the metrics that the job's targets serve."""
        return self.label_values(f'{{job="{job}"}}', "__name__")

    def until(self, query: str, true: Callable[[Sample], bool], seconds: float = 20.0, by: str = "member") -> Sample:
        """Ask until the answer is as wanted; raises TimeoutError with the last one."""
        last: Sample = {}

        def check() -> bool:
            nonlocal last
            last = self.ask(query, by)
            return true(last)

        try:
            until(query, check, seconds)
        except TimeoutError as error:
            raise TimeoutError(f"{query}: not as wanted within {seconds} s, last {last}") from error
        return last


@contextlib.contextmanager
def scraping(
    directory: pathlib.Path,
    jobs: Mapping[str, Mapping[str, str]],
    namespaces: Mapping[str, str] = MappingProxyType({}),
    rules: Sequence[pathlib.Path] = (),
) -> Iterator[Prometheus]:
    """Prometheus, scraping each job's targets (name -> host:port) every second.

    They carry the labels that a scrape of pods gives, `pod` and `namespace` ("default" for a job that is not in
    `namespaces`), and `member`; the labels that a target itself gives win, as docs/run/monitor.md
    asks for. The files of `rules` are evaluated every second, too.
    """
    configuration = {
        "global": {"scrape_interval": "1s", "scrape_timeout": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(file) for file in rules],
        "scrape_configs": [
            {
                "job_name": job,
                "honor_labels": True,
                "static_configs": [
                    {
                        "targets": [at],
                        "labels": {"member": name, "pod": name, "namespace": namespaces.get(job, "default")},
                    }
                    for name, at in targets.items()
                ],
            }
            for job, targets in jobs.items()
        ],
    }
    with serving(directory, configuration) as prometheus:
        yield prometheus


@contextlib.contextmanager
def serving(directory: pathlib.Path, configuration: Mapping[str, object]) -> Iterator[Prometheus]:
    """Runs Prometheus with this configuration, and with its database in `directory`/data."""
    file = directory / "prometheus.yml"
    file.write_text(json.dumps(configuration))  # JSON is YAML
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        port = free.getsockname()[1]
    options = [
        f"--config.file={file}",
        f"--storage.tsdb.path={directory}/data",
        f"--web.listen-address=127.0.0.1:{port}",
    ]
    with open(directory / "prometheus.log", "w") as log, httpx.Client(trust_env=False, timeout=30) as http:
        process = subprocess.Popen(["prometheus", *options], stdout=log, stderr=log)
        try:
            prometheus = Prometheus(f"http://127.0.0.1:{port}", http)

            def ready() -> bool:
                with contextlib.suppress(httpx.TransportError):
                    return http.get(f"{prometheus.url}/-/ready").status_code == 200
                return False

            until("Prometheus is ready", ready, 20)
            yield prometheus
        finally:
            process.terminate()
            process.wait(20)
