"""Tests `oarlock dev` with a user's state machine: reloading, failure reports and the printed examples."""

import os
import re
import shlex
import shutil
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import pytest
from tests.support.process_cluster import OARLOCK, free_ports
from tests.support.waiting import wait_until

PATIENCE_SECONDS = 90.0
RESTARTED = "m1 restarted with the new code"
COUNTER = """\
from oarlock import Machine, Table, Value, command, query

class Counter(Machine):
    count: Value[int] = Value(0)

    @command
    def add(self) -> int:
        self.count.set(self.count.get() + 1)
        return self.count.get()

    @query
    def read(self) -> int:
        return self.count.get()
"""
NEW_COMMAND = "\n    @command\n    def divide(self, by: int) -> float:\n        return 1 / by\n"
VERSION_2 = "\n    version = 2\n"
INCOMPATIBLE_VERSION_2 = COUNTER.replace("Value[int] = Value(0)", "Value[str] = Value('')") + VERSION_2


class Dev:
    """A running `oarlock dev` process, and the files of its project."""

    def __init__(self, project: Path, port: int, process: subprocess.Popen[bytes]) -> None:
        self.project, self.port, self.process = project, port, process
        self._read = 0

    @property
    def output(self) -> str:
        return (self.project / "terminal").read_text()

    def expect(self, text: str) -> str:
        """Waits for `text` in the output after the previous match. Returns the output from that match onward."""
        start = self._read
        self.until(lambda: text in self.output[start:])
        self._read = self.output.index(text, start) + len(text)
        return self.output[start:]

    def until(self, condition: Callable[[], bool]) -> None:
        def check() -> bool:
            result = condition()
            assert result or self.process.poll() is None, self.output
            return result

        wait_until(check, lambda: self.output, seconds=PATIENCE_SECONDS)

    def save(self, name: str, text: str) -> None:
        """Replaces a file by renaming, as many editors do."""
        draft = self.project / "draft"
        draft.write_text(text)
        draft.replace(self.project / name)

    def wait_until_ready(self) -> None:
        self.until(lambda: httpx.get(f"http://127.0.0.1:{self.port + 2}/healthz/ready", trust_env=False).is_success)

    def post(self, path: str, member: int = 0, **arguments: Any) -> httpx.Response:
        url = f"http://127.0.0.1:{self.port + 10 * member}/v1/{path}"
        return httpx.post(url, json=arguments, timeout=30, trust_env=False)

    def result(self, path: str, member: int = 0, **arguments: Any) -> Any:
        response = self.post(path, member, **arguments)
        assert response.status_code == 200, f"{response.text}\n{self.output}"
        return response.json()["result"]


@contextmanager
def dev(project: Path, machine: str, *options: str, members: int = 1) -> Iterator[Dev]:
    (port,) = free_ports(1)
    command = [*OARLOCK, "dev", "--machine", machine, "--members", str(members), "--port", str(port), *options]
    # The members must write bytecode, as they do for a user.
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONDONTWRITEBYTECODE"}
    with (project / "terminal").open("wb") as out:
        process = subprocess.Popen(command, cwd=project, env=environment, stdout=out, stderr=out)
    try:
        running = Dev(project, port, process)
        running.expect(" leads the cluster")
        running.wait_until_ready()
        yield running
    finally:
        process.terminate()
        code = process.wait(40)
    assert code == 0


@pytest.mark.long
def test_reload_follows_imports_and_survives_broken_files(tmp_path: Path) -> None:
    (tmp_path / "shop").mkdir()
    words = tmp_path / "shop/words.py"
    words.write_text("WORD = 'one'\n")
    query = "\n    @query\n    def word(self) -> str:\n        return WORD\n"
    (tmp_path / "shop/counter.py").write_text(f"from .words import WORD\n{COUNTER}{query}")
    with dev(tmp_path, "shop.counter:Counter", "--reload") as running:
        assert running.result("commands/add") == 1

        # Python would consider the old bytecode valid, because the size and the time stay the same.
        before, draft = words.stat(), tmp_path / "draft"
        draft.write_text("WORD = 'two'\n")
        os.utime(draft, ns=(before.st_atime_ns, before.st_mtime_ns))
        draft.replace(words)
        running.expect(RESTARTED)
        assert running.result("queries/word") == "two"

        running.save("shop/words.py", "from shop.later import WORD\n")
        running.expect("No module named 'shop.later' (words.py, line 1)")
        running.save("shop/later.py", "WORD = = 'three'\n")
        running.expect("SyntaxError: invalid syntax (later.py, line 1)")
        running.expect("The previous code keeps running on m1.")
        assert running.result("queries/word") == "two"

        os.kill(int(re.findall(r"m1 \(pid (\d+)\)", running.output)[-1]), signal.SIGKILL)
        running.expect("restarting it once the class is fixed")
        running.save("shop/later.py", "WORD = 'three'\n")
        running.expect(RESTARTED)
        assert (running.result("queries/word"), running.result("queries/read")) == ("three", 1)
        assert running.output.count(RESTARTED) == 2


@pytest.mark.long
def test_a_schema_change_discards_temporary_data_unless_the_version_is_raised(tmp_path: Path) -> None:
    (tmp_path / "counter.py").write_text(COUNTER)
    with dev(tmp_path, "counter.py:Counter", "--reload") as running:
        assert running.result("commands/add") == 1

        running.save("counter.py", INCOMPATIBLE_VERSION_2)
        running.expect("m1 is Outdated and serves no requests: version 2 of Counter cannot read")
        running.expect("To keep the data, correct the class Counter")
        assert RESTARTED not in running.output
        running.save("counter.py", COUNTER)
        running.expect(RESTARTED)
        assert running.result("queries/read") == 1
        assert "term 0" not in running.output

        running.save("counter.py", COUNTER + NEW_COMMAND)
        output = running.expect("the new cluster runs the new code")
        assert "discarding the data" in output
        assert "Setting `version = 2` in the class Counter would have kept the data." in output
        assert RESTARTED not in output
        running.wait_until_ready()
        assert (running.result("commands/divide", by=2), running.result("queries/read")) == (0.5, 0)


@pytest.mark.long
def test_a_chosen_directory_keeps_its_data_through_schema_changes_and_failures(tmp_path: Path) -> None:
    (tmp_path / "counter.py").write_text(COUNTER)
    with dev(tmp_path, "counter.py:Counter", "--reload", "--dir", "data") as running:
        assert running.result("commands/add") == 1

        running.save("counter.py", COUNTER + NEW_COMMAND)
        running.expect("not reloaded: the schema of Counter has changed (divide), but its version is still 1")
        running.expect("set `version = 2` in the class Counter")
        assert running.result("commands/add") == 2

        migration = "\n    def migrate(self, from_version: int) -> None:\n        raise KeyError('not written')\n"
        running.save("counter.py", COUNTER + VERSION_2 + migration)
        running.expect("m1: the migration to version 2 failed")
        running.expect("raise KeyError('not written')")

        running.save("counter.py", COUNTER + VERSION_2 + NEW_COMMAND)  # Version 2 can change until it is active.
        running.expect("version 2 of the class is active")
        assert running.result("queries/read") == 2

        assert running.post("commands/divide", by=0).status_code == 500
        running.expect("m1: the command divide failed")
        output = running.expect("ZeroDivisionError")
        assert [Path(file).name for file in re.findall(r'File "(.*)"', output)] == ["counter.py"]

    (tmp_path / "counter.py").write_text(COUNTER + VERSION_2)
    command = [*OARLOCK, "dev", "--machine", "counter.py:Counter", "-m", "1", "-d", "data", "-P", str(running.port)]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False)
    assert ended.returncode == 1
    assert re.search(r"m1 cannot use the data in .*divide.*version.*The data is intact", ended.stderr), ended.stderr


@pytest.mark.long
def test_a_rejected_class_disables_only_one_of_three_members(tmp_path: Path) -> None:
    (tmp_path / "counter.py").write_text(COUNTER)
    with dev(tmp_path, "counter.py:Counter", "--reload", members=3) as running:
        assert running.result("commands/add") == 1

        running.save("counter.py", INCOMPATIBLE_VERSION_2)
        serving = re.findall(r"running on m(\d), m(\d)\.", running.expect("To keep the data"))
        assert [running.result("commands/add", int(number) - 1) for number in serving[0]] == [2, 3]

        running.save("counter.py", COUNTER + VERSION_2 + NEW_COMMAND)
        running.expect("version 2 of the class is active")
        assert [running.result("queries/read", member) for member in range(3)] == [3, 3, 3]

        running.save("counter.py", COUNTER + VERSION_2)
        running.expect("the new cluster runs the new code")
        running.wait_until_ready()
        assert [running.result("commands/add", member) for member in range(3)] == [1, 2, 3]


@pytest.mark.long
@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
def test_the_printed_examples_succeed(tmp_path: Path) -> None:
    (tmp_path / "shop.py").write_text(
        """\
import dataclasses, datetime, decimal, enum, typing, uuid
from oarlock import Machine, command, query

class Size(enum.Enum):
    SMALL = "it's small"

@dataclasses.dataclass
class Item:
    size: Size
    price: decimal.Decimal

class Shop(Machine):
    @command
    def order(self, item: Item, day: datetime.date, id: uuid.UUID, pair: tuple[int, str]) -> None: ...
    @command
    def größe(self, note: str = "") -> None: ...
    @query
    def scalars(self, flag: bool, size: Size, level: typing.Literal[3], at: datetime.datetime, n: int | None) -> int:
        return 1
    @query
    def nested(self, items: list[Item]) -> None: ...
    @query
    def reserved(self, consistency: int) -> None: ...
"""
    )
    with dev(tmp_path, "shop.py:Shop") as running:
        hints = re.findall(r"curl .*/v1/(?:commands|queries)/.*", running.output)
        assert len(hints) == 5
        for hint in hints:
            done = subprocess.run([*shlex.split(hint), "--noproxy", "*"], capture_output=True, text=True, check=True)
            assert done.stdout.startswith('{"result":'), f"{hint}\n{done.stdout}"
