"""Runs the manual's commands in a sandbox, which is a Debian workstation in private namespaces.

* The sandbox has no route to the outside. It sees none of the host's files, sockets or environment variables, so
  `docker` can reach only the daemon that the test has started inside.
* The sandbox removes itself when the test process exits, even after SIGKILL, or after `LIFETIME_SECONDS`.
"""

import contextlib
import json
import shlex
import subprocess
import time
import uuid
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

from tests.deployment import root_filesystem
from tests.support import manual, waiting

HERE = Path(__file__).parent
ROOT = manual.DOCS.parent
SCRIPT = ("bash", str(HERE / "sandbox.sh"))
CHECKOUT = "/home/reader/oarlock"
LIFETIME_SECONDS = 3600
TEST_SECONDS = 1500

wait_until = partial(waiting.wait_until, seconds=180, interval=1)


def blocks(page: str, heading: str, language: str = "sh", edition: manual.Edition = manual.CURRENT) -> list[str]:
    """Returns the code blocks below a heading of the second or third level."""
    found = manual.code_blocks(manual.sections(edition.page(page).replace("\n### ", "\n## "))[heading], language)
    assert found, f"the section {heading!r} of {page} has no commands"
    return found


class Sandbox:
    def __init__(self, name: str, pid: int, logs: Path, processes: contextlib.ExitStack) -> None:
        self.logs = logs
        self._enter, self._processes = (*SCRIPT, "enter", name, str(pid)), processes

    def command(self, script: str, user: str = "reader") -> list[str]:
        """Returns the host's command that runs a script in the checkout. The script stops at its first failure."""
        login = ("setpriv", "--reuid", user, "--regid", user, "--init-groups", "--reset-env")
        return [*self._enter, *login, "bash", "-eo", "pipefail", "-c", f"cd {CHECKOUT} 2>/dev/null || cd\n{script}"]

    def attempt(self, script: str, user: str = "reader") -> subprocess.CompletedProcess[str]:
        """Runs a script that may fail, and adds it to the transcript."""
        done = subprocess.run(self.command(script, user), stdin=subprocess.DEVNULL, capture_output=True, text=True)
        with (self.logs / "transcript.log").open("a") as log:
            print(f"$ {script}\n{done.stdout}{done.stderr}[{time.strftime('%X')}, exit {done.returncode}]", file=log)
        return done

    def run(self, script: str, user: str = "reader") -> str:
        """Runs a script that must succeed, and returns its standard output."""
        done = self.attempt(script, user)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout.strip()

    def wait_for(self, script: str) -> None:
        wait_until(lambda: self.attempt(script).returncode == 0, script)

    def start(self, name: str, script: str, user: str = "reader", **streams: Any) -> subprocess.Popen[str]:
        """Starts a script that logs to NAME.log, and that ends with the sandbox at the latest."""
        with (self.logs / f"{name}.log").open("w") as log:
            streams = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log, **streams}
            return self._processes.enter_context(subprocess.Popen(self.command(script, user), text=True, **streams))

    def pipe(self, on_host: str, script: str, user: str = "reader") -> None:
        """Passes the output of a command on the host to a script in the sandbox."""
        pipeline = f"{on_host} | {shlex.join(self.command(script, user))}"
        subprocess.run(["bash", "-o", "pipefail", "-c", pipeline], check=True, stdout=subprocess.DEVNULL)

    def add_checkout(self, source: Path, target: str, list_files: str = "find . -type f -print0") -> None:
        """Copies a source tree, and makes its locked packages available to pip."""
        self.pipe(f"cd {quote(source)} && {list_files} | tar -c --null -T -", f"mkdir {target}; tar -xC {target}")
        wheels = quote(root_filesystem.wheels(source))
        self.pipe(f"tar -cC {wheels} .", "mkdir -p /srv/wheels; tar -xC /srv/wheels", "root")

    @contextlib.contextmanager
    def writing(self, python: str) -> Iterator[None]:
        """Runs writer.py with the command `python` during the block, and requires that no write fails or is lost."""
        script = f"{python} -uc {quote((HERE / 'writer.py').read_text())}"
        writer = self.start("writer", script, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        try:
            assert writer.stdout.readline() == "writing\n", (self.logs / "writer.log").read_text()
            yield
        finally:
            output, _ = writer.communicate(timeout=120)
        assert writer.returncode == 0, (self.logs / "writer.log").read_text()
        report = json.loads(output)
        print(f"\nThe client reports: {report}")
        assert (report["errors"], report["lost"]) == ([], [])
        assert report["acknowledged"] > 0


def quote(value: object) -> str:
    return shlex.quote(str(value))


@contextlib.contextmanager
def sandbox(logs: Path) -> Iterator[Sandbox]:
    """Yields a new sandbox with a copy of the working tree in `CHECKOUT`."""
    name = f"oarlock-sandbox-{uuid.uuid4().hex[:8]}"
    hold = [*SCRIPT, "hold", name, root_filesystem.root(), logs / "state", str(LIFETIME_SECONDS)]
    with (
        contextlib.ExitStack() as processes,
        # The new session keeps Ctrl-C from interrupting the cleanup.
        subprocess.Popen(hold, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True) as holder,
    ):
        pid = holder.stdout.readline()
        assert pid, "the sandbox did not start; its standard error shows the cause"
        box = Sandbox(name, int(pid), logs, processes)
        assert box.run("ip -oneline link show up | cut -d: -f2") == "lo"
        box.add_checkout(ROOT, CHECKOUT, "git ls-files -z --cached --others --exclude-standard")
        yield box
    assert holder.returncode == 0, "the sandbox has exceeded its lifetime, or could not remove itself"
