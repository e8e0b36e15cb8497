"""Rule 34 (mixed versions): replays the histories of tests/golden/kv with the sources of each release."""

import subprocess
from pathlib import Path

import msgspec
import pytest
from tests.golden.kv.histories import SCHEDULES, History, run_history
from tests.golden.kv.replay import Outcome
from tests.support import releases

RECORDING = releases.ROOT / "tests/golden/kv/0.3.0.txt"


@pytest.fixture(scope="module")
def histories() -> list[History]:
    return [run_history(seed) for seed in range(len(SCHEDULES))]


@pytest.mark.long
def test_the_recording_is_the_output_of_the_release(tmp_path: Path) -> None:
    command = [*releases.python(releases.V0_3_0, tmp_path), "-m", "tests.golden.kv.histories"]
    assert subprocess.check_output(command, cwd=releases.ROOT, text=True) == RECORDING.read_text()


@pytest.mark.ci_cases(releases.NEWEST)
@pytest.mark.slow
@pytest.mark.parametrize("release", releases.RELEASED)
def test_each_release_has_the_same_results_and_state_hashes(
    histories: list[History], tmp_path: Path, release: str
) -> None:
    """The logs also contain commands that the release does not know. Every member must reject those alike."""
    python = releases.python(release, tmp_path)
    version = int(subprocess.check_output([*python, "-c", "import oarlock.kv; print(oarlock.kv.KvMachine.version)"]))
    seeds = [seed for seed, schedule in enumerate(SCHEDULES) if max(schedule) <= version]
    assert seeds
    logs = msgspec.msgpack.encode([histories[seed].log for seed in seeds])
    output = subprocess.check_output([*python, "-m", "tests.golden.kv.replay"], cwd=releases.ROOT, input=logs)
    for seed, released in zip(seeds, msgspec.msgpack.decode(output, type=list[list[Outcome]]), strict=True):
        for entry, actual, expected in zip(histories[seed].log, histories[seed].outcomes, released, strict=True):
            assert actual == expected, f"seed {seed}: {entry}"
