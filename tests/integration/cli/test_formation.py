"""Forms clusters of real members with one `oarlock cluster bootstrap`. Rule 16 (cluster ID binding)."""

import itertools
import json
import re
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest
from tests.integration.cli.support import AUTHORIZATION, Shell, running, wait_for_startup
from tests.support.backup_files import intact_backup
from tests.support.process_cluster import OPEN_BOOTSTRAP, MemberProcess
from tests.unit.cli.support import run

from oarlock.cli.output import FAILED, UNKNOWN, USAGE

pytestmark = pytest.mark.slow


def bootstrap(*members: MemberProcess) -> tuple[str, ...]:
    return *OPEN_BOOTSTRAP, "--peer", ",".join(member.peer_url for member in members)


def clusters(*members: MemberProcess) -> list[str | None]:
    with httpx.Client(headers=AUTHORIZATION, trust_env=False) as http:
        return [http.get(f"{member.peer_url}/admin/status").json()["cluster_id"] for member in members]


def restart_empty(member: MemberProcess, *options: str) -> None:
    member.kill()
    member.wipe()
    member.options = list(options)
    member.start()
    wait_for_startup(member)


def source_options(source: str, root: Path) -> tuple[str, ...]:
    (root / "backup").write_bytes(intact_backup())
    return ("--from", str(root / "backup")) if source == "backup" else ()


SOURCES = ["empty", pytest.param("backup", marks=pytest.mark.long)]


def test_nothing_changes_unless_every_listed_member_is_reachable_and_empty(tmp_path: Path) -> None:
    with running(tmp_path, 3) as (first, second, third):
        shell = Shell(tmp_path, [first, second, third])

        def check_refused(text: str, *arguments: str, code: int = FAILED) -> None:
            actual, error = shell.fails(*arguments)
            assert (actual, text in error, clusters(second)) == (code, True, [None]), error

        check_refused("list them with --peer", *OPEN_BOOTSTRAP, code=USAGE)
        check_refused("give each member once", *bootstrap(second, third, second))
        shell(*bootstrap(first))
        check_refused(f"{first.peer_url} already belongs to the cluster", *bootstrap(first, second, third))
        shell(*bootstrap(third))
        check_refused(f"{third.peer_url} already belongs to the cluster", *bootstrap(second, third))
        third.kill()
        check_refused(f"{third.peer_url} cannot be reached", *bootstrap(second, third), "--timeout", "1")


@pytest.mark.long
def test_settings_that_would_keep_a_member_out_are_rejected_first(tmp_path: Path) -> None:
    with running(tmp_path, 2) as (first, second):
        shell = Shell(tmp_path, [first])
        restart_empty(first, "--scope", "production")
        for options, text in (
            (("--scope", "staging"), "different scopes (production, staging)"),
            (("--peer-url", first.peer_url), "both advertise the peer URL"),
        ):
            restart_empty(second, *options)
            assert text in shell.fails(*bootstrap(first, second))[1]
            assert clusters(first, second) == [None, None]


@pytest.mark.parametrize("source", SOURCES)
def test_concurrent_runs_form_one_cluster_and_a_later_run_changes_nothing(tmp_path: Path, source: str) -> None:
    with running(tmp_path, 3) as members, ThreadPoolExecutor() as threads:
        shell, options = Shell(tmp_path, members), source_options(source, tmp_path)
        orders = [members[start:] + members[:start] for start in range(3)]
        results = list(threads.map(lambda order: json.loads(shell(*bootstrap(*order), *options, "--json")), orders))
        assert [result["cluster_id"] for result in results] == clusters(*members) == clusters(members[0]) * 3
        shell("put", "key", "value")
        voters = shell.voters()
        assert len(voters) == 3

        code, notes = shell.fails(*bootstrap(*members), *options)
        assert (code, "has already formed the cluster" in notes) == (FAILED if options else 0, True), notes
        assert "already belongs to the cluster" in shell.fails(*bootstrap(*members[:2]), *options)[1]
        restart_empty(members[2])
        assert "is not one of its voters" in shell.fails(*bootstrap(*members), *options)[1]
        assert (shell.voters(), clusters(members[2]), shell("get", "key")) == (voters, [None], "value")


@pytest.mark.long
def test_interrupted_run_and_run_that_loses_a_member_name_their_remedies(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = httpx.Client.send

    def interrupt() -> None:
        raise KeyboardInterrupt

    with running(tmp_path, 2) as (first, second):
        options = ("--token-file", str(tmp_path / "token"), "--timeout", "30")

        def run_with(before_adding: Callable[[], object]) -> tuple[int, str]:
            def intercept(client: httpx.Client, request: httpx.Request, **options: object) -> httpx.Response:
                if request.url.path == "/admin/configuration" and clusters(second) == [None]:
                    before_adding()
                return send(client, request, **options)

            with monkeypatch.context() as patch:
                patch.setattr(httpx.Client, "send", intercept)
                result = run(*bootstrap(first, second), *options)
            return result.exit_code, result.stderr

        interrupted = run_with(interrupt)
        started_at = time.monotonic()
        code, notes = run_with(lambda: Shell(tmp_path, [second])(*bootstrap(second)))
        assert (code, "has joined the cluster" in notes, "to resume" in notes) == (UNKNOWN, True, False), notes
        assert time.monotonic() - started_at < 30, "the run waited for its timeout"
        assert f"empty the data directory of {first.peer_url}," in notes
        assert (interrupted[0], "run the same command again to resume" in interrupted[1]) == (130, True)


def test_run_after_the_loss_of_a_quorum_names_the_recovery(tmp_path: Path) -> None:
    with running(tmp_path, 2) as (first, second):
        shell = Shell(tmp_path, [first, second])
        shell(*bootstrap(first, second))
        lost = shell.voters()[1]
        restart_empty(second)
        code, error = shell.fails(*bootstrap(first, second), "--timeout", "5")
        advised = re.search(r"`oarlock (cluster recover [^`]*)`", error)
        assert (code, bool(advised), clusters(second)) == (FAILED, True, [None]), error
        shell(*advised[1].split(), "--gone", lost, "--yes")
        shell("put", "key", "value")


@pytest.mark.long
@pytest.mark.parametrize("source", SOURCES)
def test_run_resumes_after_losing_the_response_to_each_of_its_changes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, source: str
) -> None:
    send, sent = httpx.Client.send, []

    def lose_response(client: httpx.Client, request: httpx.Request, **options: object) -> httpx.Response:
        response = send(client, request, **options)
        change = (request.url.path, request.content if "json" in request.headers.get("content-type", "") else None)
        if request.method != "GET" and response.is_success and change not in sent:
            sent.append(change)
            raise httpx.ReadTimeout("interrupted")
        return response

    with running(tmp_path, 3) as members:
        shell = Shell(tmp_path, members)
        options = (*source_options(source, tmp_path), "--token-file", str(tmp_path / "token"))
        codes = []
        for order in itertools.permutations(members):
            with monkeypatch.context() as patch:
                patch.setattr(httpx.Client, "send", lose_response)
                result = run(*bootstrap(*order), *options)
            if result.exit_code == 0:
                break
            assert "interrupted" in result.stderr
            codes.append(result.exit_code)
            if clusters(members[2]) == [None]:
                assert httpx.put(f"{members[0].client_url}/v1/kv/early", trust_env=False).status_code == 503
        assert (codes[-3:], result.exit_code, len(shell.voters())) == ([UNKNOWN] * 3, 0, 3), result.stderr
        shell("put", "key", "value")
        assert source == "empty" or shell("get", "account").startswith("balance=1000")
