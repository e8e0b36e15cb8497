"""`oarlock lock` at a terminal. Most tests also run without the wrapper, which validates their expectations."""

import os
import signal
import termios
import time

import pytest
from tests.integration.support.lock_harness import (  # noqa: F401
    PATIENCE_SECONDS,
    Bench,
    bench_fixture,
    is_in_foreground,
    is_running,
    is_stopped,
    member_url_fixture,
    stat_of,
    until,
)

pytestmark = pytest.mark.long

CTRL_C, CTRL_Z, CTRL_BACKSLASH = "\x03", "\x1a", "\x1c"
ASK = "sh -c 'echo asking >/dev/tty; read line </dev/tty; echo got-$line'"
ASK_THEN_PROBE = "sh -c 'read line </dev/tty; exec probe a'"


@pytest.fixture(params=["oarlock lock $LOCK --ttl 60", ""], ids=["wrapped", "plain"])
def wrapper(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.mark.parametrize("line", ["exec {}", "{} | cat", "trap : INT QUIT; {}; true"])
def test_each_terminal_signal_arrives_once(bench: Bench, wrapper: str, line: str) -> None:
    line = line.replace("cat", "(trap '' INT QUIT; cat)").format(f"{wrapper} probe a INT QUIT WINCH")
    terminal = bench.terminal("sh", "-c", f"trap : INT QUIT; {line}")
    bench.pid("a")
    terminal.type(CTRL_C)
    until(lambda: len(bench.signals("a")) >= 1)
    terminal.type(CTRL_BACKSLASH)
    until(lambda: len(bench.signals("a")) >= 2)
    termios.tcsetwinsize(terminal.descriptor, (30, 100))
    until(lambda: len(bench.signals("a")) >= 3)
    time.sleep(0.4)  # a duplicate would arrive now
    bench.let_exit("a")
    assert terminal.process.wait(PATIENCE_SECONDS) == 0
    assert bench.signals("a") == ["INT", "QUIT", "WINCH"]


def test_the_command_is_in_the_foreground_and_a_script_gets_the_terminal_back(bench: Bench, wrapper: str) -> None:
    shell = bench.shell()
    bench.script("job", f"#!/bin/sh\n{wrapper} probe a\n{ASK}\n")
    shell.type("job\n")
    assert is_in_foreground(bench.pid("a"))
    bench.let_exit("a")
    shell.expect("asking")
    shell.type("yes\n")
    shell.expect("got-yes")
    assert shell.status() == 0


@pytest.mark.parametrize("line", ["{}", "{} | cat", "echo $({})", "true | {}", "(true | {}; true)"])
def test_the_command_reads_the_terminal(bench: Bench, wrapper: str, line: str) -> None:
    shell = bench.shell()
    shell.type(line.format(f"{wrapper} {ASK}") + "\n")
    shell.expect("asking")
    shell.type("yes\n")
    assert "Stopped" not in shell.expect("got-yes")
    assert shell.status() == 0


@pytest.mark.parametrize("command", ["probe a", ASK_THEN_PROBE], ids=["silent", "after a prompt"])
def test_a_pager_reads_the_terminal_while_the_command_runs(bench: Bench, wrapper: str, command: str) -> None:
    shell = bench.shell()
    shell.type(f"{wrapper} {command} | (probe pager; {ASK})\n")
    if command == ASK_THEN_PROBE:
        shell.type("password\n")
    bench.pid("a")
    bench.let_exit("pager")
    shell.expect("asking")
    shell.type("yes\n")
    assert "Stopped" not in shell.expect("got-yes")
    bench.let_exit("a")
    assert shell.status() == 0


def test_a_script_keeps_the_terminal_while_the_command_runs_in_its_background(bench: Bench, wrapper: str) -> None:
    shell = bench.shell()
    bench.script("job", f"#!/bin/sh\n{wrapper} probe a &\nprobe script\n{ASK}\nwait\n")
    shell.type("job\n")
    bench.pid("a")
    bench.let_exit("script")
    shell.type("yes\n")
    assert "Stopped" not in shell.expect("got-yes")
    bench.let_exit("a")
    assert shell.status() == 0


@pytest.mark.parametrize("line", ["bash -c '{}; touch ran'", "sh -c '{} | cat; touch ran'", "{}; touch ran"])
def test_ctrl_c_also_aborts_the_caller(bench: Bench, wrapper: str, line: str) -> None:
    shell = bench.shell()
    shell.type(line.format(f"{wrapper} probe a") + "\n")
    bench.pid("a")
    shell.type(CTRL_C)
    assert shell.status() == 128 + signal.SIGINT
    assert not (bench.directory / "ran").exists()
    until(lambda: bench.holder() is None)


@pytest.mark.parametrize("line", ["{}", "{} | cat", 'sh -c "{}; true"'])
def test_ctrl_z_bg_and_fg(bench: Bench, wrapper: str, line: str) -> None:
    shell = bench.shell()
    shell.type(line.format(f"{wrapper} probe a INT") + "\n")
    pid = bench.pid("a")
    for resume in ("fg", "bg"):
        shell.type(CTRL_Z)
        assert shell.status() == 128 + signal.SIGTSTP
        until(lambda: is_stopped(pid) and (not wrapper or is_stopped(int(stat_of(pid)[1]))))
        shell.type(f"{resume}\n")
        until(lambda: not is_stopped(pid))
    assert shell.status() == 0
    assert is_in_foreground(shell.process.pid)
    shell.type("fg\n")
    until(lambda: not is_in_foreground(shell.process.pid))
    bench.let_exit("a")
    assert shell.status() == 0


def test_a_background_job_stops_when_it_reads_and_continues_after_fg(bench: Bench, wrapper: str) -> None:
    shell = bench.shell()
    shell.type(f"set -b; {wrapper} {ASK} &\n")
    shell.expect("Stopped")
    shell.type("fg\nyes\n")
    shell.expect("got-yes")
    assert shell.status() == 0


def test_a_suspended_job_can_be_killed(bench: Bench, wrapper: str) -> None:
    shell = bench.shell()
    shell.type(f"set -b; {wrapper} {ASK} &\n")
    shell.expect("Stopped")
    shell.type("echo job=$!.; kill %1\n")
    job = int(shell.expect(r"job=\d+\.").rpartition("=")[2].removesuffix("."))
    until(lambda: not is_running(job))
    # Bash can miss the end of a stopped job until it waits for another child process. Until then, `wait` would return
    # the status of the stop.
    shell.type("while kill -0 $! 2>/dev/null; do sleep 0.05; done; wait $!; echo status=$?.\n")
    shell.expect(f"status={128 + signal.SIGTERM}")
    assert bench.holder() is None


def test_ctrl_z_does_nothing_without_a_job_control_shell(bench: Bench, wrapper: str) -> None:
    terminal = bench.terminal("sh", "-c", f"exec {wrapper} probe a")
    bench.pid("a")
    terminal.type(CTRL_Z)
    time.sleep(0.3)
    bench.let_exit("a")
    assert terminal.process.wait(PATIENCE_SECONDS) == 0


def test_reading_the_terminal_fails_in_an_orphaned_background_job(bench: Bench, wrapper: str) -> None:
    shell = bench.shell()
    shell.type(f"({wrapper} sh -c 'probe a; cat /dev/tty; echo failed=$?' &)\n")
    assert shell.status() == 0
    bench.let_exit("a")
    shell.expect("failed=1")
    until(lambda: bench.holder() is None)


def test_an_interactive_shell_can_be_suspended_and_resumed(bench: Bench, wrapper: str) -> None:
    shell = bench.shell()
    shell.type(f"{wrapper} env PS1=inner: bash --norc --noediting\n")
    shell.expect("inner:")
    shell.type("suspend\n")
    shell.expect("Stopped")
    shell.type("fg\n")
    shell.expect("inner:")
    shell.type("exit 4\n")
    assert shell.status() == 4


def test_a_hangup_ends_the_command_and_releases_the_lock(bench: Bench) -> None:
    shell = bench.shell()
    shell.type("oarlock lock $LOCK --ttl 600 probe a\n")
    pid = bench.pid("a")
    shell.hang_up()
    until(lambda: not is_running(pid) and bench.holder() is None)


def test_ctrl_c_reaches_a_command_that_creates_its_own_process_group(bench: Bench) -> None:
    shell = bench.shell()
    shell.type("oarlock lock $LOCK timeout 600 probe a\n")
    bench.pid("a")
    shell.type(CTRL_C)
    assert shell.status() == 128 + signal.SIGINT


def test_a_job_that_is_suspended_beyond_the_ttl_is_terminated_when_it_resumes(bench: Bench) -> None:
    shell = bench.shell()
    shell.type("oarlock lock $LOCK --ttl 3 probe a\n")
    bench.pid("a")
    shell.type(CTRL_Z)
    assert shell.status() == 128 + signal.SIGTSTP
    until(lambda: bench.holder() is None)
    shell.type("fg\n")
    shell.expect("was lost")
    assert shell.status() == 128 + signal.SIGTERM


def test_the_wrapper_explains_why_it_outlives_the_command(bench: Bench) -> None:
    shell = bench.shell()
    shell.type("oarlock lock $LOCK sh -c 'probe child &'\n")
    group = os.getpgid(bench.pid("child"))
    shell.expect(f"until process group {group} is empty")
    shell.type(CTRL_C)
    assert shell.status() == 0
    assert bench.holder() is None
