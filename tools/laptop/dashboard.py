"""Implements `make dashboard`, which starts the Compose file's members, Prometheus and Grafana.

* Only the first run bootstraps, and only if no member has a volume. Every run leaves a marker file outside Docker,
  which still shows that a cluster may have existed after all volumes have been lost.
* Every service is started by name, so that COMPOSE_PROFILES cannot start the service `bootstrap`.
* The command succeeds only if every member confirms a quorum, and Prometheus and Grafana respond.
"""

import contextlib
import http.client
import stat
import sys
import time
from pathlib import Path

from tools.laptop import commands

MARKER = commands.ROOT / "examples/compose/.created"
COMPOSE = ("docker", "compose", "--project-directory", "examples/compose", "--project-name", "oarlock")
MEMBERS = ("m1", "m2", "m3")
DASHBOARD = "/d/oarlock-cluster?from=now-15m&to=now&refresh=5s"
WAIT_SECONDS = 120
MOUNTED = ("examples/compose/prometheus.yml", "examples/compose/grafana", "charts/oarlock-operator/files")

NO_SECRETS = """\
Docker has the volumes of an earlier cluster, but no volume with its certificates. Nothing was changed.
Run this command in the checkout and the release that created that cluster, or delete the cluster with all its data:
  cd examples/compose && docker compose --profile monitoring down --volumes"""
UNREADABLE = f"""\
Prometheus and Grafana run as other users, who have no permission to read their files in this checkout. Run:
  chmod -R o+rX {" ".join(MOUNTED)}"""
ALL_EMPTY = """\
All members are empty: their volumes were lost or deleted, or the first start did not finish.
No cluster was created, because an empty cluster would hide a loss of data. To create a new, empty cluster, run:
  (cd examples/compose && docker compose run --rm bootstrap && docker compose run --rm credentials) && make dashboard"""
SOME_EMPTY = """\
Only some members are empty ({}), so no cluster was created. This command resumes an interrupted first start.
If volumes were lost instead, it changes nothing, and explains how to repair the cluster:
  (cd examples/compose && docker compose run --rm bootstrap && docker compose run --rm credentials) && make dashboard"""


def is_world_readable(path: Path) -> bool:
    """Returns whether other users can read the path and everything in it. A umask such as 077 prevents that."""
    return all(each.stat().st_mode & stat.S_IROTH for each in (path, *path.rglob("*")))


def get(address: str, path: str) -> tuple[int, str]:
    """Returns the response's status and body, or 0 and the error. Unlike urllib, it never uses a proxy."""
    try:
        with contextlib.closing(http.client.HTTPConnection(address, timeout=10)) as connection:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode(errors="replace").strip()
    except (OSError, http.client.HTTPException) as error:
        return 0, str(error)


def log_advice(service: str) -> str:
    return f"To see why, run `docker compose logs {service}` in examples/compose."


def published_address(service: str, port: int) -> str:
    return commands.run(*COMPOSE, "port", service, str(port), capture=True, advice=log_advice(service))


def wait_for(service: str, address: str, path: str) -> None:
    """Waits for the status 200, or exits."""
    deadline = time.monotonic() + WAIT_SECONDS
    while (response := get(address, path))[0] != 200:
        if time.monotonic() >= deadline:
            sys.exit(f"{service} is not ready after {WAIT_SECONDS} s: {response[1]}\n{log_advice(service)}")
        time.sleep(0.25)


def wait_for_members(addresses: dict[str, str]) -> None:
    """Waits for a quorum. Exits early if a member is empty, because only a person may decide how to continue."""
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        states = {name: get(address, "/readyz/serializable_read") for name, address in addresses.items()}
        has_started = all(status and "state is Replaying" not in text for status, text in states.values())
        if has_started or time.monotonic() >= deadline:
            break
        time.sleep(0.25)
    if empty := [name for name, (_, text) in states.items() if "state is Idle" in text]:
        sys.exit(ALL_EMPTY if len(empty) == len(addresses) else SOME_EMPTY.format(", ".join(empty)))
    for name, address in addresses.items():
        wait_for(name, address, "/readyz")


def main() -> None:
    commands.require("docker")
    commands.run("docker", "compose", "version", capture=True, advice="Install Docker's Compose plugin.")
    volumes = commands.run("docker", "volume", "ls", "--quiet", capture=True, advice="Is Docker running?").split()
    has_data = any(f"oarlock_{name}" in volumes for name in MEMBERS)
    is_first_start = not has_data and not MARKER.exists()
    if has_data and not {"oarlock_ca", "oarlock_secrets"} <= set(volumes):
        sys.exit(NO_SECRETS)
    if not all(is_world_readable(commands.ROOT / path) for path in MOUNTED):
        sys.exit(UNREADABLE)
    commands.build_image("node")
    commands.run(*COMPOSE, "run", "--rm", "certificates")
    MARKER.touch()
    commands.run(*COMPOSE, "up", "--detach", *MEMBERS, advice="The ports 2379, 2389 and 2399 must be free.")
    if is_first_start:
        print("This is the first start, so a new, empty cluster is created.")
        commands.run(*COMPOSE, "run", "--rm", "bootstrap")
        commands.run(*COMPOSE, "run", "--rm", "credentials")
    wait_for_members({name: published_address(name, 2381) for name in MEMBERS})
    advice = "If a port is in use, choose others: make dashboard GRAFANA_PORT=3001 PROMETHEUS_PORT=9091"
    commands.run(*COMPOSE, "up", "--detach", "prometheus", "grafana", advice=advice)
    prometheus, grafana = published_address("prometheus", 9090), published_address("grafana", 3000)
    wait_for("prometheus", prometheus, "/-/ready")
    wait_for("grafana", grafana, "/api/health")
    print(
        f"\nDashboard: http://{grafana}{DASHBOARD}\n"
        f"Alerts:    http://{prometheus}/alerts\n"
        f"Members:   {','.join(f'https://{published_address(name, 2379)}' for name in MEMBERS)}\n"
        "To run a command: cd examples/compose && docker compose exec m1 oarlock put greeting hello\n"
        "To stop everything and keep the data: cd examples/compose && docker compose --profile monitoring down"
    )


if __name__ == "__main__":
    main()
