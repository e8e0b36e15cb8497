"""`oarlock lock` and `oarlock elect` without a terminal: the command behaves as it does without the wrapper."""

import json
import os
import select
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest
from tests.integration.support.lock_harness import (  # noqa: F401
    PATIENCE_SECONDS,
    Bench,
    all_processes,
    bench_fixture,
    finish,
    is_running,
    is_stopped,
    member_url_fixture,
    one_member,
    stat_of,
    until,
)
from tests.support.process_cluster import OARLOCK

MACOS_SITE = Path(__file__).parents[2] / "macos/site"  # removes the Linux-only calls and /proc
MACOS = {"PYTHONPATH": os.pathsep.join([str(MACOS_SITE), *filter(None, [os.environ.get("PYTHONPATH")])])}

# -- exit status -------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("script", ["echo out; echo err >&2", "exit 143", "kill -INT $$", "kill -KILL $$"])
def test_status_and_output_are_those_of_the_command(bench: Bench, script: str) -> None:
    assert bench.run(bench.wrapped("sh", "-c", script)) == bench.run(["sh", "-c", script])
    assert bench.holder() is None


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "code"), [("missing", 127), ("", 127), ("./no-interpreter", 127), ("./data", 126), ("./binary", 126)]
)
def test_a_command_that_cannot_start_exits_as_in_a_shell(bench: Bench, name: str, code: int) -> None:
    bench.script("no-interpreter", "#!/no/such/shell\n")
    bench.script("binary", "\x7fELF\0\0\0")
    (bench.directory / "data").touch()
    status, _, stderr = bench.run(bench.wrapped(name))
    assert status == code
    assert f"cannot run '{name}'".encode() in stderr
    assert bench.holder() is None


def test_a_script_without_an_interpreter_line_runs_in_sh(bench: Bench) -> None:
    bench.script("plain", 'echo "$1"; exit 7\n')
    assert bench.run(bench.wrapped("plain", "a b")) == (7, b"a b\n", b"")


# -- arguments, environment and descriptors ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    "words",
    [
        "lock LOCK",
        "lock LOCK --wait 0 --",
        "lock LOCK --ttl 5",
        "lock --json --ttl=5 -- LOCK",
        "elect LOCK host-1 --wait 9",
        "elect --wait 9 -- LOCK -1",
    ],
)
def test_all_words_after_the_command_belong_to_the_command(bench: Bench, words: str) -> None:
    arguments = [b"-o", b"json", b"--help", b"--ttl", b"x", b"--", b"-1", b"", b"caf\xe9", b"--unknown", b"--"]
    done = bench.run([*OARLOCK, *words.replace("LOCK", bench.lock).split(), "printf", "%s\\n", *arguments])
    assert done == (0, b"\n".join(arguments) + b"\n", b"")


@pytest.mark.parametrize("words", [["--waitt", "0", "touch", "ran"], ["--ttl"], []])
def test_wrong_usage_runs_nothing(bench: Bench, words: list[str]) -> None:
    assert bench.run([*OARLOCK, "lock", bench.lock, *words])[0] == 2
    assert not (bench.directory / "ran").exists()


@pytest.mark.long
@pytest.mark.parametrize("variables", [{}, {"LC_CTYPE": "C"}, {"LC_CTYPE": "C.UTF-8"}, MACOS])
def test_the_environment_gains_only_the_fencing_token(bench: Bench, variables: dict[str, str]) -> None:
    bench.environment |= {**variables, "LATIN": os.fsdecode(b"caf\xe9"), "EMPTY": ""}
    wrapped, plain = (set(bench.run(command)[1].splitlines()) for command in (bench.wrapped("env"), ["env"]))
    assert [line.partition(b"=")[0] for line in wrapped ^ plain] == [b"OARLOCK_TOKEN_HELD"]


@pytest.mark.long
@pytest.mark.parametrize("redirections", ["3</dev/null 9>>nine", "<&- >&- 2>&- 5>>five"])
def test_the_command_has_exactly_the_inherited_descriptors(bench: Bench, redirections: str) -> None:
    def descriptors(wrapper: str, name: str) -> dict[str, str]:
        command = ["sh", "-c", f"exec {wrapper} sh -c 'echo $$ >{name}.pid; exec sleep 600' {redirections}"]
        process = bench.start(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        file = bench.directory / f"{name}.pid"
        until(lambda: file.exists() and file.read_text())
        proc = Path(f"/proc/{bench.pid(name)}")
        until(lambda: "(sleep) S" in (proc / "stat").read_text())
        found = {link.name: os.readlink(link) for link in (proc / "fd").iterdir()}
        process.terminate()
        assert process.wait(PATIENCE_SECONDS) == -signal.SIGTERM
        return found

    assert descriptors("oarlock lock $LOCK", "wrapped") == descriptors("", "plain")


def test_pipes_close_when_the_command_closes_them(bench: Bench) -> None:
    ours, theirs = os.pipe()
    command = bench.wrapped("bash", "-c", f"exec probe a <&- >&- {theirs}>&-")
    process = bench.start(command, stdin=subprocess.PIPE, pass_fds=[theirs])
    os.close(theirs)
    with open(ours, "rb") as extra:
        for pipe in (process.stdin, process.stdout, extra):
            poll = select.poll()
            poll.register(pipe, 0)  # only a hangup or an error is reported
            assert poll.poll(PATIENCE_SECONDS * 1000)
    assert is_running(bench.pid("a"))


# -- signals -----------------------------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.parametrize("changed", [False, True])
def test_the_command_inherits_ignored_and_blocked_signals(bench: Bench, changed: bool) -> None:
    def prepare() -> None:
        if changed:
            for name in ("HUP", "INT", "QUIT", "TERM", "CHLD", "TSTP", "TTOU"):
                signal.signal(signal.Signals[f"SIG{name}"], signal.SIG_IGN)
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGCHLD])

    command = ["grep", "-E", "^Sig(Blk|Ign)", "/proc/self/status", "missing"]  # exits with 2
    assert bench.run(bench.wrapped(*command), prepare=prepare) == bench.run(command, prepare=prepare)


def test_each_signal_reaches_the_command_once(bench: Bench) -> None:
    names = ["HUP", "INT", "QUIT", "TERM", "USR1", "USR2", "ALRM", "ABRT", "WINCH", "TSTP", "CONT", "RTMIN"]
    process = bench.start(bench.wrapped("probe", "a", *names))
    bench.pid("a")
    sent: list[str] = []
    for send in (os.kill, os.killpg):
        for name in names:
            send(process.pid, signal.Signals[f"SIG{name}"])
            sent.append(name)
            until(lambda: len(bench.signals("a")) >= len(sent), lambda: sent)
    bench.let_exit("a")
    assert finish(process) == (0, b"", b"")
    assert bench.signals("a") == sent


@pytest.mark.parametrize("name", ["", "oarlock"], ids=["as systemd does", "as pkill -f oarlock does"])
def test_a_signal_for_many_processes_reaches_the_command_once(bench: Bench, name: str) -> None:
    process = bench.start(bench.wrapped("probe", "a", "TERM", "USR1"))
    command = bench.pid("a")
    process.send_signal(signal.SIGSTOP)  # however slow this test is, the wrapper sees the signals as simultaneous
    until(lambda: is_stopped(process.pid))
    children = [pid for pid in all_processes() if stat_of(pid)[1] == str(process.pid)]
    for pid in [process.pid, *children]:
        line = Path(f"/proc/{pid}/cmdline").read_text() if is_running(pid) else ""
        if not name or (name in line and pid != command):
            os.kill(pid, signal.SIGTERM)
            until(lambda pid=pid, line=line: line != "cat\0" or not is_running(pid))
    until(lambda: name or bench.signals("a"))
    process.send_signal(signal.SIGUSR1)
    process.send_signal(signal.SIGCONT)
    until(lambda: "USR1" in bench.signals("a"))
    bench.let_exit("a")
    assert finish(process) == (0, b"", b"")
    assert sorted(bench.signals("a")) == ["TERM", "USR1"]


def test_a_hangup_under_nohup_reaches_only_a_process_that_handles_it(bench: Bench) -> None:
    process = bench.start(["nohup", *bench.wrapped("sh", "-c", "probe a HUP; echo survived")])
    bench.pid("a")
    process.send_signal(signal.SIGHUP)
    until(lambda: bench.signals("a"))
    bench.let_exit("a")
    assert finish(process) == (0, b"survived\n", b"")


def test_a_user_signal_spares_the_children_of_a_command_that_handles_it(bench: Bench) -> None:
    process = bench.start(bench.wrapped("sh", "-c", "probe child & exec probe a USR1"))
    child = bench.pid("child")
    bench.pid("a")
    process.send_signal(signal.SIGUSR1)
    until(lambda: bench.signals("a"))
    assert is_running(child)


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGUSR1])
def test_a_signal_while_waiting_leaves_the_queue(bench: Bench, number: int) -> None:
    bench.start(bench.wrapped("probe", "a"))
    bench.pid("a")
    waiter = bench.start(bench.wrapped("touch", "ran"))
    until(bench.queue)
    waiter.send_signal(number)
    os.killpg(waiter.pid, number)  # as `timeout` does
    code, _, stderr = finish(waiter)
    assert (code, bench.queue()) == (-number, [])
    assert b"Traceback" not in stderr
    assert not (bench.directory / "ran").exists()


def test_an_ignored_signal_does_not_end_the_wait(bench: Bench) -> None:
    bench.start(bench.wrapped("probe", "a"))
    bench.pid("a")
    waiter = bench.start(["nohup", *bench.wrapped("echo", "ran")])
    until(bench.queue)
    waiter.send_signal(signal.SIGHUP)
    bench.let_exit("a")
    assert finish(waiter)[:2] == (0, b"ran\n")


def test_a_command_that_is_stopped_by_its_process_id_keeps_the_lock(bench: Bench) -> None:
    process = bench.start(bench.wrapped("probe", "a"))
    os.kill(bench.pid("a"), signal.SIGSTOP)
    time.sleep(0.5)
    assert is_stopped(bench.pid("a"))
    assert not is_stopped(process.pid)
    os.kill(bench.pid("a"), signal.SIGCONT)
    bench.let_exit("a")
    assert finish(process) == (0, b"", b"")


# -- the process group -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("prefix", "platform"), [("", {}), ("setsid", {}), ("", MACOS)])
def test_the_lock_is_held_until_the_process_group_is_empty(bench: Bench, prefix: str, platform: dict[str, str]) -> None:
    bench.environment |= platform
    process = bench.start(bench.wrapped(*prefix.split(), "sh", "-c", "probe child & probe a; exit 5"))
    bench.pid("child")
    shell = int(stat_of(bench.pid("a"))[1])
    try:
        bench.let_exit("a")
        until(lambda: not is_running(shell))
        time.sleep(0.5)
        assert bench.holder() is not None
    finally:
        bench.let_exit("child")
    assert finish(process) == (5, b"", b"")
    assert bench.holder() is None


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGUSR1])
def test_a_signal_that_kills_a_script_also_reaches_its_children(bench: Bench, number: int) -> None:
    process = bench.start(bench.wrapped("sh", "-c", "probe child TERM USR1; true"))
    bench.pid("child")
    process.send_signal(number)
    until(lambda: bench.signals("child"))
    assert bench.holder() is not None
    bench.let_exit("child")
    assert finish(process)[0] == -number
    assert len(bench.signals("child")) == 1


def test_a_daemon_that_leaves_the_process_group_does_not_hold_the_lock(bench: Bench) -> None:
    try:
        assert bench.run(bench.wrapped("sh", "-c", "setsid probe daemon >/dev/null 2>&1 &")) == (0, b"", b"")
        assert is_running(bench.pid("daemon"))
    finally:
        bench.let_exit("daemon")
        pid = bench.pid("daemon")
        until(lambda: not is_running(pid))  # The daemon would miss the request if the directory were removed first.


def test_zombies_do_not_hold_the_lock_where_init_reaps_nothing(bench: Bench) -> None:
    init = "import subprocess, sys, oarlock.base.system as s; s.adopt_orphans(); subprocess.check_call(sys.argv[1:])"
    assert bench.run([sys.executable, "-c", init, *bench.wrapped("sh", "-c", "sleep 0.2 &")]) == (0, b"", b"")


@pytest.mark.long
@pytest.mark.parametrize("platform", [{}, MACOS], ids=["linux", "macos"])
def test_killing_the_wrapper_kills_the_process_group(bench: Bench, platform: dict[str, str]) -> None:
    bench.environment |= platform
    process = bench.start(bench.wrapped("sh", "-c", "probe stubborn TERM & probe a; true", ttl=4))
    pids = [bench.pid("stubborn"), bench.pid("a")]
    os.killpg(process.pid, signal.SIGKILL)
    until(lambda: not any(map(is_running, pids)))
    assert bench.signals("stubborn") == ["TERM"]


# -- a lost lock -------------------------------------------------------------------------------------------------------


def test_a_lost_lock_terminates_the_process_group(bench: Bench) -> None:
    process = bench.start(bench.wrapped("sh", "-c", "trap 'exit 0' TERM; probe child & wait", ttl=3))
    child = bench.pid("child")
    bench.revoke()
    code, _, stderr = finish(process)
    assert (code, is_running(child)) == (1, False)
    assert f"the lock {bench.lock} was lost".encode() in stderr


@pytest.mark.long
def test_a_process_that_survives_sigterm_is_killed_even_if_stderr_is_broken(bench: Bench) -> None:
    process = bench.start(bench.wrapped("sh", "-c", "probe stubborn TERM; true", ttl=3))
    stubborn = bench.pid("stubborn")
    process.stderr.close()
    bench.revoke()
    assert process.wait(PATIENCE_SECONDS) == 128 + signal.SIGTERM
    assert (bench.signals("stubborn"), is_running(stubborn)) == (["TERM"], False)


def test_a_loss_that_only_the_release_discovers_is_reported(bench: Bench) -> None:
    process = bench.start([*OARLOCK, "lock", bench.lock, "--ttl", "600", "--json", "probe", "a"])
    bench.pid("a")
    bench.revoke()
    bench.let_exit("a")
    code, _, stderr = finish(process)
    error = json.loads(stderr)
    assert (code, error["code"], error["outcome"]) == (1, "stale_fence", "unknown")


@pytest.mark.long
def test_the_command_of_a_suspended_wrapper_is_terminated_when_the_lock_expires(bench: Bench) -> None:
    process = bench.start([*OARLOCK, "elect", bench.lock, "me", "--ttl", "3", "probe", "a", "TERM"])
    bench.pid("a")
    process.send_signal(signal.SIGSTOP)
    until(lambda: bench.signals("a"))
    bench.let_exit("a")
    until(lambda: not is_running(bench.pid("a")))
    process.send_signal(signal.SIGCONT)
    code, _, stderr = finish(process)
    assert (code, bench.signals("a")) == (1, ["TERM"])
    assert f"the leadership of {bench.lock} was lost".encode() in stderr


@pytest.mark.long
def test_a_failed_release_is_a_warning_that_keeps_the_exit_code(bench: Bench) -> None:
    with one_member(bench.directory) as member:
        bench.environment["OARLOCK_ENDPOINTS"] = member.client_url
        process = bench.start(bench.wrapped("probe", "a", ttl=600))
        bench.pid("a")
    bench.let_exit("a")
    code, _, stderr = finish(process)
    assert code == 0
    assert b"could not release the lock" in stderr
