"""Runs the command `oarlock` in a process that is forked from one which has loaded its modules.

To load them takes most of a start, and the integration tests start members and commands hundreds of times. The process
is real: it has its own id, arguments, environment and output, and any signal reaches it.

    test --request--> server --fork--> parent --fork--> oarlock
         <------ process id, then exit status ------

Rules of this module:
* Starts take turns among three servers. So members that start together differ in the order of their sets.
* A forked member does not delay its bootstrap to wait for contact from an existing cluster.
* A server ends when its test process does.
* Tests of the start itself, and all that need another Python or a wrapper, run a new interpreter instead.
"""

import atexit
import contextlib
import functools
import gc
import importlib
import itertools
import json
import os
import select
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from typing import IO, Any

SERVERS = 3
REQUEST_BYTES = 1 << 20
LOADED_LATER = ("oarlock.api.server", "oarlock.api.admin.routes", "oarlock.api.client_routes", "uvloop", "httpcore")


class Forked:
    """What tests use of `subprocess.Popen`. `files`: standard input, output and error."""

    def __init__(
        self, arguments: Sequence[str], files: Sequence[IO[Any]], env: Mapping[str, str] | None = None
    ) -> None:
        self.args = ["oarlock", *arguments]
        self.returncode: int | None = None
        self._parent, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
        request = json.dumps([self.args, dict(os.environ if env is None else env), os.getcwd()]).encode()
        with theirs:
            socket.send_fds(next(_servers()), [request], [*(file.fileno() for file in files), theirs.fileno()])
        self.pid = int(self._parent.recv(32))

    def poll(self, seconds: float | None = 0) -> int | None:
        if self.returncode is None:
            ended = select.poll()
            ended.register(self._parent, select.POLLIN)
            if ended.poll(None if seconds is None else seconds * 1000):
                self.returncode = int(self._parent.recv(32, socket.MSG_PEEK))  # another thread may wait, too
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        if (code := self.poll(timeout)) is None:
            raise subprocess.TimeoutExpired(self.args, timeout or 0)
        return code

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            with contextlib.suppress(ProcessLookupError):  # it has ended just now
                os.kill(self.pid, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)

    def __del__(self) -> None:
        self._parent.close()


def run(*arguments: str, env: Mapping[str, str] | None = None, stdin: str = "") -> subprocess.CompletedProcess[str]:
    """A command, to its end. It has two minutes."""
    with contextlib.ExitStack() as stack:
        given, out, err = files = [stack.enter_context(tempfile.TemporaryFile("w+")) for _ in range(3)]
        given.write(stdin)
        given.seek(0)
        process = Forked(arguments, files, env)
        stack.callback(process.kill)
        code = process.wait(120)
        out.seek(0)
        err.seek(0)
        return subprocess.CompletedProcess(process.args, code, out.read(), err.read())


@functools.cache
def _servers() -> Iterator[socket.socket]:
    return itertools.cycle([_start_server() for _ in range(SERVERS)])


def _start_server() -> socket.socket:
    ours, theirs = socket.socketpair(type=socket.SOCK_SEQPACKET)
    with theirs:  # -P: modules of this directory must not hide those of the standard library
        server = subprocess.Popen([sys.executable, "-P", __file__], stdin=theirs, stdout=subprocess.DEVNULL)
    atexit.register(server.wait)  # so that the processor time of its processes counts as the test's
    atexit.register(ours.close)
    return ours


def _serve() -> None:
    """Returns in each process that is to run the command."""
    from oarlock.cli.app import build_app
    from oarlock.runtime import bootstrap_guard

    bootstrap_guard.FIRST_CONTACT_SECONDS = 0
    build_app()
    for module in LOADED_LATER:
        importlib.import_module(module)
    gc.freeze()  # or each process would copy all pages at its first collection
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # after Ctrl-C, the test still asks how its processes have ended
    with socket.socket(fileno=os.dup(0)) as requests:
        while True:
            request, files, _, _ = socket.recv_fds(requests, REQUEST_BYTES, 4)
            with contextlib.suppress(ChildProcessError):
                while os.waitpid(-1, os.WNOHANG)[0]:
                    pass
            if not request:
                os._exit(0)
            if not os.fork():
                break
            for file in files:
                os.close(file)
    *standard, test = files
    for number, file in enumerate(standard):
        os.dup2(file, number)
        os.close(file)
    if pid := os.fork():
        try:
            os.write(test, b"%d" % pid)
            os.write(test, b"%d" % os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
        finally:
            os._exit(0)
    os.close(test)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.argv, environment, directory = json.loads(request)
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(directory)


if __name__ == "__main__":
    from oarlock.cli import main

    _serve()
    main()
