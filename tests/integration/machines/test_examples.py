"""Runs the shell commands in the docstring of each program in examples/, on other ports, and checks their output."""

import os
import pathlib
import re
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest
from tests.support.manual import Edition
from tests.support.process_cluster import free_ports

ROOT = pathlib.Path(__file__).resolve().parents[3]
BIN = pathlib.Path(sys.executable).parent
PATIENCE_SECONDS = 60.0
ELLIPSIS = "..."
SERVERS = ("oarlock dev", "python ")


def lines_of(example: pathlib.Path) -> list[tuple[str, str]]:
    """(command, what it prints) of each line with a dollar sign."""
    text = example.read_text().split('"""')[1]
    found: list[tuple[str, str]] = []
    for line in (line.strip() for line in text.splitlines()):
        if line.startswith("$ "):
            found.append((line[2:], ""))
        elif line and found:
            found[-1] = (found[-1][0], line)
    return found


def moved(command: str, home: pathlib.Path, port: int) -> str:
    """The same command with its ports and directories in this test's own."""
    command = re.sub(r"localhost:(23[789]9)", lambda m: f"localhost:{port + int(m[1]) - 2379}", command)
    command = re.sub(r"\b400(\d)\b", lambda m: str(port + int(m[1])), command)
    return command.replace("~/", f"{home}/").replace("oarlock dev", f"oarlock dev --port {port}")


@contextmanager
def server(command: str, root: pathlib.Path, log: pathlib.Path) -> Iterator[None]:
    """Until it serves; its members end with it."""
    with log.open("wb") as out:
        process = subprocess.Popen(
            shlex.split(command), cwd=root, env=_environment(), stdin=subprocess.DEVNULL, stdout=out, stderr=out
        )
    try:
        end = time.monotonic() + PATIENCE_SECONDS
        while not re.search(" leads the cluster|Uvicorn running", log.read_text()):
            assert process.poll() is None, log.read_text()
            assert time.monotonic() < end, log.read_text()
            time.sleep(0.05)
        yield
    finally:
        process.terminate()
        process.wait(40)


def _environment() -> dict[str, str]:
    return {**os.environ, "PATH": f"{BIN}:{os.environ['PATH']}", "no_proxy": "*"}


def _fits(actual: str, expected: str) -> bool:
    return re.fullmatch(".*".join(map(re.escape, expected.split(ELLIPSIS))), actual) is not None


@pytest.mark.long
@pytest.mark.parametrize("example", sorted(path.name for path in (ROOT / "examples").glob("*.py")))
def test_example_prints_the_output_that_its_header_shows(example: str, tmp_path: pathlib.Path) -> None:
    assert len((ROOT / "examples" / example).read_text().splitlines()) < 125
    follow(ROOT / "examples" / example, tmp_path)


@pytest.mark.slow
def test_examples_of_the_previous_release_print_the_same_output(previous: Edition, tmp_path: pathlib.Path) -> None:
    examples = sorted(previous.root.glob("examples/*.py"))
    assert examples
    for example in examples:
        (tmp_path / example.stem).mkdir()
        follow(example, tmp_path / example.stem)


def follow(example: pathlib.Path, home: pathlib.Path) -> None:
    port = free_ports(1)[0]
    with ExitStack() as servers:
        for number, (command, expected) in enumerate(lines_of(example)):
            command = moved(command, home, port)
            if command.startswith(SERVERS):
                servers.enter_context(server(command, example.parents[1], home / f"{number}.log"))
                continue
            end = time.monotonic() + PATIENCE_SECONDS
            while True:  # a server answers a moment before its member has joined
                done = subprocess.run(
                    [*shlex.split(command), "-sS"], env=_environment(), capture_output=True, text=True, timeout=60
                )
                if _fits(done.stdout, expected):
                    break
                assert example.name == "raftd.py", f"{command}\nsays {done.stdout}{done.stderr}\nnot  {expected}"
                assert time.monotonic() < end, done.stdout + done.stderr
                time.sleep(0.2)
