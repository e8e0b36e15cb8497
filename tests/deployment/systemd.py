"""Runs the manual's commands on three hosts with a real systemd: `make test-long PART=deployment ONLY=systemd`."""

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.deployment.support import CHECKOUT, HERE, TEST_SECONDS, Sandbox, blocks, quote, sandbox
from tests.support import manual, releases

pytestmark = pytest.mark.timeout(TEST_SECONDS)

PAGE = "run/hosts.md"
HOSTS = (1, 2, 3)
PREVIOUS = "/home/reader/previous"
SETTINGS = "/etc/oarlock/oarlock.env"
ADMIN = "PATH=$PATH:/opt/oarlock/bin; cd ~/oarlock-admin; [ ! -e cluster.env ] || . ./cluster.env\n"
PYTHON = f"{ADMIN}/opt/oarlock/bin/python"
(INSTALL,) = blocks("install.md", "Install on a server")
CHECK, WAIT = blocks(PAGE, "Check and restart a member")


def on(host: int, script: str) -> str:
    """Returns the workstation's command that runs a script as root on a host."""
    return f"ssh 10.0.0.{host} {quote(f'sudo bash -ec {quote(script)}')}"


def unit_property(box: Sandbox, host: int, name: str) -> str:
    return box.run(on(host, f"systemctl show --value --property {name} oarlock"))


@contextlib.contextmanager
def cluster(box: Sandbox, checkout: str, edition: manual.Edition = manual.CURRENT) -> Iterator[None]:
    """Boots the hosts, and sets up a cluster from a checkout. In the end, the journals are added to the transcript."""

    def step(number: int) -> str:
        (heading,) = re.findall(rf"^### ({number}\. .*)", edition.page(PAGE), re.MULTILINE)
        return "".join(blocks(PAGE, heading, edition=edition))

    python = "" if checkout == CHECKOUT else "PATH=/usr/bin:$PATH; "  # The previous release runs on Debian's Python.
    box.run(f"{python}cd {checkout}\n{INSTALL}", "root")
    box.run("ip link add lan up type bridge; ip address add 10.0.0.100/24 dev lan", "root")
    box.run(r"""
        ssh-keygen -q -t ed25519 -N '' -f ~/.ssh/id_ed25519
        cp ~/.ssh/{id_ed25519.pub,authorized_keys}
        printf 'StrictHostKeyChecking accept-new\nLogLevel error\nBatchMode yes\n' > ~/.ssh/config""")
    for host in HOSTS:
        box.start(f"h{host}", f"n={host}\n{(HERE / 'boot_host.sh').read_text()}", "root")
    for host in HOSTS:
        box.wait_for(on(host, "true"))
    try:
        box.run(f"PATH=$PATH:/opt/oarlock/bin; cd {checkout}\n{step(1)}")
        for host in HOSTS:
            box.run(on(host, step(2).replace("name=m1 address=10.0.0.1", f"name=m{host} address=10.0.0.{host}")))
        assert box.run(ADMIN + step(3)).count("  voter  ") == 3
        assert box.run(ADMIN + step(4)).endswith("exit code 1")
        yield
    finally:
        for host in HOSTS:
            box.attempt(on(host, "journalctl --unit 'oarlock*'"))


@pytest.fixture(scope="class")
def box(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Sandbox]:
    with sandbox(tmp_path_factory.mktemp("systemd")) as box, cluster(box, CHECKOUT):
        yield box


class TestUnit:
    @pytest.fixture(autouse=True)
    def ready_cluster(self, box: Sandbox) -> None:
        """Fails quickly if an earlier test has broken the shared cluster, because WAIT would take ten minutes."""
        box.run(f"{ADMIN}oarlock health --ready")

    def test_rolling_restart_and_a_crash_fail_no_write(self, box: Sandbox) -> None:
        assert box.run(on(1, "systemd-analyze verify oarlock.service 2>&1")) == ""
        box.run(ADMIN + CHECK)
        with box.writing(PYTHON):
            for host in HOSTS:
                box.run(on(host, "systemctl restart oarlock"))
                box.run(ADMIN + WAIT)
            box.run(on(1, "systemctl kill --signal KILL --kill-whom main oarlock"))
            box.run(ADMIN + WAIT)
        assert [unit_property(box, host, "NRestarts") for host in HOSTS] == ["1", "0", "0"]

    def test_start_succeeds_without_a_quorum(self, box: Sandbox) -> None:
        for host in HOSTS:
            box.run(on(host, "systemctl stop oarlock"))
            assert unit_property(box, host, "Result") == "success"
        box.run(on(1, "systemctl start oarlock; curl -fsS http://10.0.0.1:2381/metrics > /dev/null"))
        assert box.attempt(f"{ADMIN}oarlock health --ready --endpoint https://10.0.0.1:2379").returncode == 1
        for host in (2, 3):
            box.run(on(host, "systemctl start oarlock"))
        box.run(ADMIN + WAIT)

    @pytest.mark.parametrize(
        ("setting", "cause"),
        [
            pytest.param("OARLOCK_DATA_DIR=/srv/oarlock", "Read-only file system", id="no drop-in"),
            pytest.param("OARLOCK_LISTEN_OPS=10.0.0.1:2379", "in use", id="port"),
            pytest.param("OARLOCK_TLS_KEY=/etc/oarlock/missing.key", "missing.key", id="key"),
        ],
    )
    def test_restart_fails_if_the_member_cannot_work(self, box: Sandbox, setting: str, cause: str) -> None:
        box.run(on(1, f"install -d -o oarlock /srv/oarlock; echo {setting} >> {SETTINGS}"))
        restart = box.attempt(on(1, "systemctl restart oarlock"))
        box.run(on(1, f"sed -i '$d' {SETTINGS}; systemctl restart oarlock"))
        box.run(ADMIN + WAIT)
        assert (restart.returncode, "exited with error code" in restart.stderr) == (1, True), restart.stderr
        assert cause in box.run(on(1, "journalctl --unit oarlock --output cat"))

    def test_drop_in_moves_the_data_to_another_disk(self, box: Sandbox) -> None:
        box.run(on(2, "".join(blocks(PAGE, "Move the data to another disk"))))
        box.run(ADMIN + WAIT)
        assert "/mnt/ssd/oarlock/" in box.run(on(2, f"cat /proc/{unit_property(box, 2, 'MainPID')}/maps"))
        assert box.run(f"{ADMIN}oarlock get app/greeting --endpoint https://10.0.0.2:2379") == "hello"

    def test_archiver_unit_writes_a_restorable_archive(self, box: Sandbox) -> None:
        (unit,) = blocks("run/backup.md", "Archive on hosts", "ini")
        box.run(on(3, f"echo {quote(unit)} > /etc/systemd/system/oarlock-archiver.service"))
        box.run(on(3, "install -d -o oarlock /mnt/archive; systemctl enable --now oarlock-archiver"))
        box.wait_for(on(3, "/opt/oarlock/bin/oarlock archive list /mnt/archive | grep '  restorable  '"))


def test_upgrade_and_rollback_fail_no_write(tmp_path: Path) -> None:
    upgrade, wait = blocks("run/upgrade.md", "Upgrade on hosts")
    (rollback,) = blocks("run/upgrade.md", "Roll back on hosts")
    hold = f"echo OARLOCK_HOLD_CLUSTER_VERSION=true >> {SETTINGS}\n"
    install = f"mv /opt/oarlock /opt/oarlock.previous\n{INSTALL}"
    releases.extract(releases.NEWEST, tmp_path / "previous")
    with sandbox(tmp_path) as box:
        box.add_checkout(tmp_path / "previous", PREVIOUS)
        with cluster(box, PREVIOUS, manual.Edition(tmp_path / "previous")):
            box.run(install, "root")
            for checkout, steps in ((CHECKOUT, install + hold + upgrade), (PREVIOUS, rollback)):
                with box.writing(PYTHON):
                    for host in HOSTS:
                        box.run(on(host, f"cd {checkout}; systemctl stop oarlock\n{steps}"))
                        box.run(ADMIN + wait)
                        installed = "/opt/oarlock/lib/python3*/site-packages/oarlock"
                        box.run(on(host, f"diff -rq --exclude __pycache__ {checkout}/node/oarlock {installed}"))
                        assert [unit_property(box, host, name) for name in ("Type", "NRestarts")] == ["notify", "0"]
            assert box.run(f"{ADMIN}oarlock get app/greeting") == "hello"
