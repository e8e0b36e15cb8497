"""Runs the manual's Docker and Compose commands with a real Docker: `make test-long PART=deployment ONLY=docker`.

The sandbox has no registry. A local Python and Prometheus are imported under the names of the official images, and
Grafana does not run.
"""

import json
import re
import time
from collections.abc import Iterator

import httpx
import pytest
import yaml
from tests.deployment import root_filesystem
from tests.deployment.support import ROOT, TEST_SECONDS, Sandbox, blocks, quote, sandbox, wait_until
from tests.e2e.prometheus import Prometheus
from tests.support import grafana

pytestmark = pytest.mark.timeout(TEST_SECONDS)

SERVICES = yaml.safe_load((ROOT / "examples/compose/compose.yaml").read_text())["services"]
IMAGE = SERVICES["m1"]["image"]
MEMBERS = ("m1", "m2", "m3")
PORTS = (2379, 2389, 2399)
URLS = [f"https://127.0.0.1:{port}" for port in PORTS]
CURL = 'curl --cacert secrets/ca.crt -H "Authorization: Bearer $(cat secrets/token)"'
COMPOSE = "docker compose --project-directory examples/compose"
# Like the official image, this image runs as an unprivileged user, with these paths.
PROMETHEUS = """
FROM {base}
COPY prometheus /bin/prometheus
RUN install -d -o nobody /prometheus
USER nobody
WORKDIR /prometheus
ENTRYPOINT ["/bin/prometheus"]
CMD ["--config.file=/etc/prometheus/prometheus.yml", "--storage.tsdb.path=/prometheus"]
"""
(BASE,) = re.findall(r"^ARG BASE=(.*)", (ROOT / "Dockerfile").read_text(), re.MULTILINE)


@pytest.fixture(scope="module")
def workstation(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sandbox]:
    with sandbox(tmp_path_factory.mktemp("docker")) as box:
        box.start("dockerd", "dockerd --data-root /data/docker", "root")
        box.pipe(f"tar -cC {quote(root_filesystem.base())} .", "cat > /tmp/base.tar")
        box.wait_for("docker info")
        box.run("tar -rf /tmp/base.tar -C / ./etc/pip.conf ./srv/wheels")
        box.run(f"docker import --change 'ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin' /tmp/base.tar {BASE}")
        box.run("".join(blocks("install.md", "Build the container images")))
        yield box


@pytest.fixture
def box(workstation: Sandbox) -> Iterator[Sandbox]:
    """After the test, the containers' logs are added to the transcript, and only the images remain."""
    yield workstation
    workstation.run("""
        for id in $(docker ps --all --quiet); do docker logs --tail 100 $id; docker rm --force $id; done
        docker volume prune --all --force
        rm -rf secrets examples/compose/{.created,compose.override.yaml}""")


def check_orphan_is_reaped(box: Sandbox, container: str) -> None:
    orphan = box.run(f"docker exec {container} sh -c 'sleep 0.2 & echo $!'")
    box.wait_for(f"docker exec {container} test ! -e /proc/{orphan}")  # A zombie keeps its directory.


def check_early_stop(box: Sandbox, container: str) -> None:
    """Docker kills a container that has ignored SIGTERM, which gives the exit code 137."""
    assert box.run(f"docker stop {container} > /dev/null; docker wait {container}") == "0"
    for pause_seconds in (0, 0.1, 0.5):
        box.run(f"docker start {container}; sleep {pause_seconds}; docker stop {container}")
        assert box.run(f"docker wait {container}") in ("0", "143")
    box.run(f"docker start {container}")


def published_hosts(box: Sandbox) -> set[str]:
    return set(re.findall(r"(\S+):[\d-]+->", box.run("docker ps --format '{{.Ports}}'")))


def wait_for_health(box: Sandbox, **expected: str) -> None:
    for member, status in expected.items():
        box.wait_for(f"docker inspect --format '{{{{.State.Health.Status}}}}' oarlock-{member}-1 | grep -x {status}")


def node_ids(box: Sandbox) -> dict[str, str]:
    voters = json.loads(box.run(f"{COMPOSE} exec m2 oarlock member list --json"))["voters"]
    return {voter["id"].partition("-")[0]: voter["id"] for voter in voters}


def follow_compose_guide(box: Sandbox) -> None:
    assert box.run("".join(blocks("run/hosts.md", "Run with Docker Compose"))).count("  voter  ") == 3
    wait_for_health(box, m1="healthy", m2="healthy", m3="healthy")
    box.run(f"{COMPOSE} cp m1:/etc/oarlock/administrator secrets")


def test_single_member_starts_from_the_pasted_block_and_stops_at_any_time(box: Sandbox) -> None:
    box.run("".join(blocks("install.md", "Run a member in Docker")))
    assert published_hosts(box) == {"127.0.0.1"}
    check_orphan_is_reaped(box, "m1")
    check_early_stop(box, "m1")
    box.run("docker exec m1 oarlock health --wait 2m")
    box.run("docker cp m1:/etc/oarlock/administrator secrets")
    assert box.run(f"{CURL} -fsS {URLS[0]}/v1/kv/greeting") == "hello"
    assert json.loads(box.run(f"curl --cacert secrets/ca.crt -sS {URLS[0]}/v1/kv/greeting"))["status"] == 401


def test_playground_is_usable_through_its_published_ports(box: Sandbox) -> None:
    playground = box.start("playground", "".join(blocks("install.md", "Run the playground in Docker")))
    console, log = "http://127.0.0.1:2388", box.logs / "playground.log"
    wait_until(lambda: f"{console}/console/" in log.read_text(), log.read_text)
    assert "warning: the cluster listens on 0.0.0.0" in log.read_text()
    assert published_hosts(box) == {"127.0.0.1"}
    assert "<html" in box.run(f"curl -fsS {console}/console/")
    box.run(f"curl -fsS -X PUT -H 'Origin: {console}' -d hello {console}/v1/kv/greeting")
    assert [box.run(f"curl -fsS http://127.0.0.1:{port}/v1/kv/greeting") for port in PORTS] == ["hello"] * 3
    for header in ("Host: other.example:2388", "Origin: http://other.example"):
        assert json.loads(box.run(f"curl -sS -H '{header}' {console}/playground"))["status"] == 403
    sockets = box.run("nsenter --net --target $(docker inspect --format '{{.State.Pid}}' playground) ss -ltn", "root")
    assert re.findall(r"(\S+):(?:2380|2390|2400)\b", sockets) == ["127.0.0.1"] * 3
    box.run("docker kill --signal INT playground")  # Docker forwards Ctrl-C in this way.
    assert playground.wait(120) == 0


def test_compose_cluster_keeps_its_data_through_restarts(box: Sandbox) -> None:
    follow_compose_guide(box)
    check_orphan_is_reaped(box, "oarlock-m1-1")
    credentials = "--volume oarlock_secrets:/etc/oarlock:ro --env OARLOCK_CREDENTIALS=/etc/oarlock/administrator"
    client = f"docker run --rm -i --network oarlock_default {credentials} --entrypoint python {IMAGE}"
    with box.writing(client):
        for member in MEMBERS:
            box.run(f"{COMPOSE} restart {member}; {COMPOSE} up --wait")
    check_early_stop(box, "oarlock-m1-1")
    box.run(f"{COMPOSE} down; {COMPOSE} up --wait; {COMPOSE} run --rm bootstrap")
    assert [box.run(f"{CURL} -fsS {url}/v1/kv/greeting") for url in URLS] == ["hello"] * 3


def test_compose_member_is_unhealthy_without_its_volume_or_a_quorum(box: Sandbox) -> None:
    follow_compose_guide(box)
    lost = node_ids(box)["m1"]
    box.run(f"{COMPOSE} rm --stop --force m1; docker volume rm oarlock_m1; {COMPOSE} up --detach")
    box.wait_for(f"{CURL} -sS {URLS[0]}/readyz | grep Idle")  # The member reports Replaying for a moment.
    wait_for_health(box, m1="unhealthy", m2="healthy", m3="healthy")
    assert box.attempt(f"{COMPOSE} exec m2 oarlock health").returncode == 1
    bootstrap = box.attempt(f"{COMPOSE} run --rm bootstrap")
    assert (bootstrap.returncode, "member replace" in bootstrap.stderr) == (1, True), bootstrap.stderr

    box.run(f"{COMPOSE} exec m2 oarlock member replace {lost} https://m1:2380")
    wait_for_health(box, m1="healthy")
    assert box.run(f"{COMPOSE} exec m1 oarlock get greeting") == "hello"

    box.run(f"{COMPOSE} kill m2 m3")
    wait_for_health(box, m1="unhealthy")
    assert box.attempt(f"{COMPOSE} exec m1 oarlock health --ready").returncode == 1
    box.run(f"{COMPOSE} start m2")
    wait_for_health(box, m1="healthy", m2="healthy")


def first_screen(box: Sandbox) -> grafana.Screen:
    def forward(request: httpx.Request) -> httpx.Response:
        return httpx.Response(200, text=box.run(f"curl -fsS --globoff {quote(request.url)}"))

    with httpx.Client(transport=httpx.MockTransport(forward)) as http:
        prometheus = Prometheus("http://127.0.0.1:9090", http)
        prometheus.until("count(max_over_time(oarlock_member_ready[15m] offset 10s)) == 3", bool, 120)
        now, chosen = int(time.time()), grafana.chosen(prometheus, "compose", "oarlock")
        return grafana.read_first_screen(prometheus, chosen, now - 900, now, 60)


def test_make_dashboard_feeds_prometheus_and_bootstraps_only_once(box: Sandbox) -> None:
    box.pipe('cat "$(command -v prometheus)"', "install -D /dev/fd/0 /tmp/prometheus/prometheus", "root")
    dockerfile = quote(PROMETHEUS.format(base=BASE))
    box.run(f"docker build --tag {SERVICES['prometheus']['image']} --file - /tmp/prometheus <<< {dockerfile}")
    # Compose requires an image even for a service without containers.
    without_grafana = json.dumps({"services": {"grafana": {"image": BASE, "deploy": {"replicas": 0}}}})
    box.run(f"echo {quote(without_grafana)} > examples/compose/compose.override.yaml")
    make, kill_and_stop = blocks("run/monitor.md", "Try the dashboard")

    def make_dashboard() -> None:
        """Grafana is the command's last step, so the command must get that far, and then report its absence."""
        done = box.attempt(make)
        assert (done.returncode, "docker compose logs grafana" in done.stderr) == (2, True), done.stderr
        box.wait_for("curl -fsS http://127.0.0.1:9090/-/ready")

    make_dashboard()
    box.run(f"{COMPOSE} exec m1 oarlock put greeting hello")
    containers = box.run("docker ps --quiet")
    make_dashboard()
    assert box.run("docker ps --quiet") == containers
    assert box.run(f"{COMPOSE} exec m3 oarlock get greeting") == "hello"
    assert published_hosts(box) == {"127.0.0.1"}

    before = first_screen(box)
    assert [panel for panel, values in before.items() if not values] == []
    (leader,) = before["Leader"]
    box.run(f"{COMPOSE} kill {leader.replace('oarlock-', 'm')}")
    wait_until(lambda: first_screen(box)["Elections"]["elections"] > before["Elections"]["elections"], interval=5)
    box.wait_for("curl -fsS http://127.0.0.1:9090/api/v1/alerts | grep OarlockMemberDown")
    box.run(f"{COMPOSE} start m1 m2 m3")
    box.run(kill_and_stop)
    assert box.run("docker ps --all --quiet") == ""

    box.run("docker volume rm oarlock_{m1,m2,m3}")
    assert "All members are empty" in box.attempt(make).stderr
    box.run(f"{COMPOSE} cp m1:/etc/oarlock/administrator secrets")
    assert all("Idle" in box.run(f"{CURL} -sS {url}/readyz") for url in URLS)
