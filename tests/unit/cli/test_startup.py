"""The command starts without needless imports, and Ctrl-C during the start is quiet."""

import signal
import socket
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

INTERRUPT_AT_IMPORT = """
import os, runpy, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)
_, imported, program, *sys.argv[1:] = sys.argv
sys.addaudithook(lambda event, details: event == "import" and details[0] == imported and os.kill(os.getpid(), 2))
runpy.run_module(program, run_name="__main__")
"""
TERMINATE_IN_FINALIZER = """
import signal, sys
from oarlock.cli import main
class Garbage:
    def __del__(self):
        signal.raise_signal(signal.SIGTERM)
sys.addaudithook(lambda event, details: event == "import" and details[0] == "typer" and Garbage())
main()
"""
LIST_MODULES = """
import atexit, sys, time
from oarlock.cli import main
time.sleep = lambda seconds: None  # the pauses between the attempts
atexit.register(lambda: print(*(name for name, module in sys.modules.items() if module)))
main()
"""


@pytest.mark.parametrize(
    ("imported", "line", "status"),
    [
        ("oarlock.base.child_process", "oarlock.cli get --help", 130),
        ("typer", "oarlock.cli serve --help", 130),
        ("httpx", "oarlock.cli get --help", 130),
        ("oarlock.cli.help_page", "oarlock.cli get --help", 130),
        ("typer", "oarlock.cli --token x lock --help", -signal.SIGINT),
        ("typer", "oarlock_kubectl --help", 130),
    ],
)
def test_ctrl_c_during_the_start_is_quiet(imported: str, line: str, status: int) -> None:
    result = subprocess.run([sys.executable, "-c", INTERRUPT_AT_IMPORT, imported, *line.split()], capture_output=True)
    assert (result.returncode, result.stdout, result.stderr) == (status, b"", b"")


def test_sigterm_during_the_start_of_a_member_is_never_lost() -> None:
    """Python ignores exceptions in finalizers and weak reference callbacks, and every import runs such a callback."""
    result = subprocess.run([sys.executable, "-c", TERMINATE_IN_FINALIZER, "serve", "--help"], capture_output=True)
    assert (result.returncode, result.stderr) == (143, b"")


@pytest.mark.parametrize("line", ["get k --json", "put k v --ttl 1m", "increment k --by -2", "list --limit 5"])
def test_a_simple_command_imports_no_large_library_that_it_does_not_use(line: str) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        command = [sys.executable, "-c", LIST_MODULES, "-e", f"127.0.0.1:{closed.getsockname()[1]}", *line.split()]
        result = subprocess.run(command, capture_output=True, text=True)
    assert "cannot be reached" in result.stderr
    assert {"asyncio", "click", "cryptography", "pydantic", "rich", "oarlock.kv"} & set(result.stdout.split()) == set()


def test_a_command_runs_with_the_usual_thresholds_of_the_garbage_collector() -> None:
    program = (
        "import atexit, gc; from oarlock.cli import main; usual = gc.get_threshold();"
        " atexit.register(lambda: print(gc.get_threshold() == usual)); main()"
    )
    assert subprocess.check_output([sys.executable, "-c", program, "--version"], text=True).split()[-1] == "True"
