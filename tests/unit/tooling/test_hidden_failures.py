"""Runs a file of faulty tests with the plugin that reports timeouts and unawaited exceptions."""

import asyncio
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest
from tests.support.hidden_failures import take_unawaited_errors

ROOT = Path(__file__).parents[3]
TESTS = """
import asyncio, contextlib, gc, time, types
import pytest, uvloop
from tests.simulation.infrastructure.scheduler import Loop, World
from tests.support.hidden_failures import take_unawaited_errors
from tests.support.virtual_time import run_in_virtual_time

gc.disable()
kept = []
brief = pytest.mark.timeout(0.2, func_only=True)

def simulate(work):
    world = World(0)
    loop = Loop(world, "m")
    loop.on_error = lambda context: None
    task = loop.create_task(work)
    while not task.done():
        world.run(1)
    task.result()

RUNNERS = {
    "asyncio": asyncio.run,
    "uvloop": uvloop.run,
    "virtual": lambda work: run_in_virtual_time(types.SimpleNamespace(now=0.0), work),
    "simulated": simulate,
}
every_loop = pytest.mark.parametrize("run", RUNNERS.values(), ids=RUNNERS)
real_loops = pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])

def spin():
    while True:
        pass

async def call(function):
    function()

async def failed_task():
    task = asyncio.create_task(call(lambda: 1 / 0))
    await asyncio.sleep(0.001)
    return task

@brief
@every_loop
def test_timeout_in_a_gathered_task(run):
    async def main():
        await asyncio.gather(call(spin), return_exceptions=True)
    run(main())

@brief
@real_loops
def test_timeout_in_a_callback(run):
    async def main():
        asyncio.get_running_loop().call_soon(spin)
        await asyncio.Event().wait()
    run(main())

@brief
@real_loops
def test_timeout_in_an_idle_loop(run):
    run(asyncio.Event().wait())

@brief
async def test_timeout_in_a_canceled_task():
    task = asyncio.create_task(call(spin))
    await asyncio.sleep(0.001)
    task.cancel()

@brief
def test_timeout_that_is_caught_twice_before_a_skip():
    for _ in range(2):
        with contextlib.suppress(BaseException):
            time.sleep(1000)
    pytest.skip()

@every_loop
@pytest.mark.parametrize("fate", ["dropped", "kept", "canceled", "cyclic"])
def test_unawaited_task(run, fate):
    async def main():
        task = await failed_task()
        if fate == "kept":
            kept.append(task)
        elif fate == "canceled":
            task.cancel()
        elif fate == "cyclic":
            task.itself = task
    run(main())

@real_loops
def test_unawaited_callback(run):
    async def main():
        asyncio.get_running_loop().call_soon(lambda: 1 / 0)
        await asyncio.sleep(0.001)
    run(main())

async def test_unawaited_cleanup_of_an_abandoned_task():
    async def work():
        try:
            await asyncio.Event().wait()
        finally:
            1 / 0
    kept.append(asyncio.create_task(work()))
    await asyncio.sleep(0)

def test_passes_when_the_tasks_of_earlier_tests_are_collected():
    kept.clear()
    gc.collect()

@every_loop
def test_passes_with_awaited_and_canceled_tasks(run):
    async def main():
        with pytest.raises(ZeroDivisionError):
            await (await failed_task())
        await asyncio.gather(await failed_task(), return_exceptions=True)
        asyncio.create_task(asyncio.sleep(1000)).cancel()
        await asyncio.sleep(0.001)
    run(main())

@pytest.fixture
async def awaited_later():
    tasks = []
    yield tasks
    await asyncio.gather(*tasks, return_exceptions=True)

async def test_passes_if_a_fixture_awaits_the_task(awaited_later):
    awaited_later.append(await failed_task())

async def test_passes_with_declared_exceptions():
    kept.append(await failed_task())
    await failed_task()
    assert [type(error) for error in take_unawaited_errors()] == [ZeroDivisionError] * 2
"""


@pytest.mark.parametrize("conftest", ["tests.conftest", "tests.console.conftest"])
def test_every_tier_loads_the_plugin(conftest: str) -> None:
    path = ROOT / f"{conftest.replace('.', '/')}.py"
    (line,) = (line for line in path.read_text().splitlines() if line.startswith("pytest_plugins"))
    assert '"tests.support.hidden_failures"' in line


@pytest.mark.slow
def test_timeouts_and_unawaited_exceptions_fail_exactly_their_own_tests(tmp_path: Path) -> None:
    (tmp_path / "test_faulty.py").write_text(TESTS)
    (tmp_path / "pytest.ini").write_text(f"[pytest]\nasyncio_mode = auto\npythonpath = {ROOT}\n")
    plugins = ["-p", "tests.support.hidden_failures", "-p", "no:schemathesis"]
    command = [sys.executable, "-m", "pytest", *plugins, "--tb=short", "--junitxml=report.xml"]
    output = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120).stdout
    problems: dict[str, str] = {}
    for case in ElementTree.parse(tmp_path / "report.xml").iter("testcase"):
        name = case.attrib["name"]
        problems[name] = problems.get(name, "") + "".join(f"{one.tag}: {one.get('message')}" for one in case)
    assert len(problems) == 36, output
    for name, problem in problems.items():
        if name.startswith("test_timeout"):
            assert problem.startswith("failure"), (name, problem)
            assert "Timeout (>0.2s)" in problem, (name, problem)
        elif name.startswith("test_unawaited"):
            assert problem.count("nobody awaited ZeroDivisionError") == 1, (name, problem)
        else:
            assert not problem, (name, problem)


async def test_the_plugin_watches_the_tasks_of_this_run() -> None:
    async def fail() -> None:
        raise LookupError

    await asyncio.wait([asyncio.create_task(fail())])
    assert [type(error) for error in take_unawaited_errors()] == [LookupError]
