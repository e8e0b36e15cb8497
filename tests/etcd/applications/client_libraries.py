"""Runs the Java and Node.js workers of examples/etcd while Oarlock's leaders are killed."""

import asyncio
import contextlib
import os
import shlex
import textwrap
from pathlib import Path

import pytest
from tests.etcd.applications import installation
from tests.etcd.applications.installation import EXAMPLES, GUIDE, LIBRARY_SECTIONS
from tests.etcd.applications.processes import Application, running
from tests.etcd.applications.store import Store, three_members
from tests.support import manual

pytestmark = pytest.mark.timeout(900)

TTL_SECONDS = 10  # of the workers' leases
ELECTIONS = {"java": "app/leader/", "node": "app/election/leader/"}


async def variables_of_the_guide(store: Store) -> dict[str, str]:
    (commands,) = manual.code_blocks(GUIDE["Java and Node.js"], "sh")
    names = ("OARLOCK_ENDPOINTS", "OARLOCK_CA_FILE", "OARLOCK_CLIENT_TOKEN")
    values = await store.shell(f"{commands}printenv {' '.join(names)}")
    return dict(zip(names, values.splitlines(), strict=True))


def worker(
    language: str, name: str, variables: dict[str, str], logs: Path
) -> contextlib.AbstractContextManager[Application]:
    directory, command = installation.example(language)
    environment = {"PATH": os.environ["PATH"], **variables}
    if language == "node":  # grpc-js sends the host as the TLS server name, and Node.js rejects an IP address there.
        environment["OARLOCK_ENDPOINTS"] = environment["OARLOCK_ENDPOINTS"].replace("127.0.0.1", "localhost")
    return running(shlex.split(command.replace("alice", name)), logs / name, cwd=directory, env=environment)


async def check_leases_survive_killed_leaders(store: Store, prefix: str) -> None:
    """A new leader renews every lease, so only a whole TTL without an election proves that keepalives have resumed."""

    async def owners() -> list[tuple[str, int, int]]:
        found = [*(await store.get("app/workers/"))["kvs"], *(await store.get(prefix))["kvs"]]
        return [(pair["key"], pair["lease"], pair["create_revision"]) for pair in found]

    before = await owners()
    await store.kill_each_leader()
    await asyncio.sleep(TTL_SECONDS)
    assert await owners() == before


@pytest.mark.parametrize("secure", [False, True], ids=["plaintext", "TLS and a token"])
@pytest.mark.parametrize("language", LIBRARY_SECTIONS)
async def test_workers_take_turns_while_leaders_are_killed(tmp_path: Path, language: str, secure: bool) -> None:
    async with three_members(tmp_path, secure=secure) as store, contextlib.AsyncExitStack() as stack:
        variables = await variables_of_the_guide(store) if secure else {"OARLOCK_ENDPOINTS": store.endpoints}
        alice = stack.enter_context(worker(language, "alice", variables, tmp_path))
        await alice.wait_for_line("holding the lock")
        bob = stack.enter_context(worker(language, "bob", variables, tmp_path))
        await bob.wait_for_line("first worker: false")
        await store.wait_for_count("app/workers/", 2)
        await store.wait_for_count("app/lock", 2 if language == "java" else 1)  # Only jetcd's lock has a queue.
        await check_leases_survive_killed_leaders(store, "app/lock")
        assert "holding the lock" not in bob.lines()

        await store.shell("etcdctl put app/inbox/alice unlock")
        await alice.wait_for_line("elected")
        await bob.wait_for_line("holding the lock")
        await store.shell("etcdctl put app/inbox/bob unlock")
        await store.wait_for_count(ELECTIONS[language], 2)
        await check_leases_survive_killed_leaders(store, ELECTIONS[language])
        assert "elected" not in bob.lines()

        await store.shell("etcdctl put app/inbox/alice resign")
        await bob.wait_for_line("elected")
        assert await alice.exit_code() == 0, alice.stderr.read_text()
        assert await store.count("app/workers/alice") == 0

        bob.check_running()
        bob.kill()
        await store.wait_for_count("app/workers/", 0)
        await store.wait_for_count(ELECTIONS[language], 0)
        turn = ["holding the lock", "message: unlock", "elected"]
        assert alice.lines() == ["greeting: hello", "first worker: true", *turn, "message: resign"]
        assert bob.lines() == ["greeting: hello", "first worker: false", *turn]
        assert await store.shell("etcdctl get app/first --print-value-only") == "alice"


@pytest.mark.parametrize("language", LIBRARY_SECTIONS)
async def test_worker_with_a_wrong_token_reports_the_cause(tmp_path: Path, language: str) -> None:
    async with three_members(tmp_path) as store:
        variables = {**await variables_of_the_guide(store), "OARLOCK_CLIENT_TOKEN": "app.wrong"}
        with worker(language, "alice", variables, tmp_path) as alice:
            assert await alice.exit_code() == 1
        assert "authentication failed, invalid user ID or password" in alice.stderr.read_text()
        assert await store.count("app/") == 0


@pytest.mark.parametrize("language", LIBRARY_SECTIONS)
async def test_worker_exits_if_its_lease_is_revoked(tmp_path: Path, language: str) -> None:
    async with three_members(tmp_path, secure=False) as store:
        with worker(language, "alice", {"OARLOCK_ENDPOINTS": store.endpoints}, tmp_path) as alice:
            await alice.wait_for_line("holding the lock")
            (key,) = (await store.get("app/workers/alice"))["kvs"]
            await store.shell(f"etcdctl lease revoke {key['lease']:x}")
            assert await alice.exit_code() == 1
        assert "expired or" in alice.stderr.read_text()


def test_guide_quotes_the_programs() -> None:
    (java,) = manual.code_blocks(GUIDE[LIBRARY_SECTIONS["java"]], "java")
    (javascript,) = manual.code_blocks(GUIDE[LIBRARY_SECTIONS["node"]], "js")
    assert textwrap.indent(java, 4 * " ") in (EXAMPLES / "java/Worker.java").read_text()
    assert javascript in (EXAMPLES / "node/worker.js").read_text()
