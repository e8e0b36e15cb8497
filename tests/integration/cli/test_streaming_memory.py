"""The archiver and the commands that stream need much less memory than the data, even if every key has changed."""

import base64
import json
import random
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

import httpx
import pytest
from tests.integration.cli.support import Shell, running
from tests.support.peak_memory import MeasuredProcess, measured
from tests.support.process_cluster import OARLOCK, OPEN_BOOTSTRAP, free_ports
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.long, pytest.mark.timeout(900), pytest.mark.skipif(sys.platform != "linux", reason="/proc")]

DATA_BYTES = 300_000_000
LIMIT_MIB = 150
NOISE_MIB = 32  # A peak depends on how many buffers happen to exist at the same time.
LONG_HISTORY = ("--keep-history-seconds", "1h")  # On a slow host, a test takes longer than the default of 5 minutes.


def write_keys(http: httpx.Client, count: int, value_bytes: int, seed: int) -> int:
    """Writes text that hardly compresses, and returns the store's revision."""
    source, step = random.Random(seed), min(1000, max(1, 1_000_000 // value_bytes))
    for start in range(0, count, step):
        values = {
            f"k/{number:09}": base64.b64encode(source.randbytes(value_bytes * 3 // 4)).decode()
            for number in range(start, min(count, start + step))
        }
        operations = [{"put": key, "value": value} for key, value in values.items()]
        http.post("/v1/batch", json={"operations": operations}).raise_for_status()
    return int(http.get("/v1/kv?limit=1&keys_only").json()["revision"])


class Programs:
    """Runs commands in new interpreters, and records their peaks in MiB."""

    def __init__(self, root: Path, environment: dict[str, str]) -> None:
        self._environment = {**environment, "TMPDIR": str(root)}
        self.peaks: dict[str, int] = {}
        self.own_peaks: dict[str, int] = {}

    def count_lines(self, line: str, stop_after: int | None = None) -> int:
        with measured([*OARLOCK, *line.split()], env=self._environment, stdout=subprocess.PIPE) as process:
            assert process.stdout is not None
            count = 0
            while count != stop_after and (piece := process.stdout.read1()):
                count += piece.count(b"\n")
            assert stop_after is not None or process.wait() == 0, line
        self._record(line, process)
        return count

    @contextmanager
    def archiving(self, archive: Path) -> Iterator[None]:
        """Waits after the block until its end can be restored. The peak includes the verification of bases."""
        address = f"127.0.0.1:{free_ports(1)[0]}"

        def catch_up() -> None:
            now = datetime.now(UTC)

            def is_restorable() -> bool:
                latest = json.loads(httpx.get(f"http://{address}/status", trust_env=False).content)["latest_time"]
                return bool(latest) and datetime.fromisoformat(latest) > now

            wait_until(is_restorable, "The archiver lags.", seconds=200, interval=0.5, ignore=(httpx.HTTPError,))

        command = [*OARLOCK, "archive", "run", str(archive), "--listen", address, "--interval", "1"]
        with measured(command, env=self._environment) as process:
            catch_up()
            yield
            catch_up()
        self._record("archive run", process)

    def _record(self, line: str, process: MeasuredProcess) -> None:
        peak, own_peak = self.peaks[line], self.own_peaks[line] = process.peak_mib, process.own_peak_mib
        print(f"{peak} MiB ({own_peak} without children): oarlock {line} at {datetime.now(UTC):%X}", flush=True)


@contextmanager
def empty_store(root: Path) -> Iterator[tuple[httpx.Client, Programs]]:
    root.mkdir(exist_ok=True)
    with (
        running(root, 1, *LONG_HISTORY) as members,
        httpx.Client(base_url=members[0].client_url, trust_env=False, timeout=60) as http,
    ):
        shell = Shell(root, members)
        shell(*OPEN_BOOTSTRAP)
        yield http, Programs(root, shell.environment)
    shutil.rmtree(root)


def above_the_limit(peaks: dict[str, int]) -> dict[str, int]:
    return {line: peak for line, peak in peaks.items() if not 0 < peak < LIMIT_MIB}


@pytest.mark.parametrize("value_bytes", [1_500_000, 1000])
def test_programs_that_stream_need_constant_memory(tmp_path: Path, value_bytes: int) -> None:
    count, archive, backup = DATA_BYTES // value_bytes, tmp_path / "archive", tmp_path / "backup"
    with empty_store(tmp_path) as (http, programs):
        earlier = write_keys(http, count, value_bytes, seed=1)
        programs.count_lines(f"snapshot save {backup}")
        with programs.archiving(archive):
            write_keys(http, count, value_bytes, seed=2)

        assert programs.count_lines("list") == count
        assert programs.count_lines(f"watch --prefix --from {earlier + 1}", stop_after=count) == count
        assert programs.count_lines("history k/ --prefix") == 101
        assert programs.count_lines("usage")
        assert programs.count_lines(f"diff --all --revision {earlier} --values") == 3 * count
        assert programs.count_lines(f"diff --all --from {backup}") == count
        assert programs.count_lines(f"diff --all --archive {archive} --revision {earlier + count // 2}") == count // 2
        programs.count_lines(f"undo --all --revision {earlier} --yes")
        assert programs.count_lines(f"diff --all --revision {earlier}") == 0
        programs.count_lines("undo --all --revision 0 --yes")
        assert programs.count_lines("list --keys-only") == 0

    assert above_the_limit(programs.peaks) == {}


def own_peaks_with(root: Path, data_bytes: int) -> dict[str, int]:
    count = data_bytes // 100_000
    with empty_store(root) as (http, programs):
        with programs.archiving(root / "archive"):
            write_keys(http, count, 100_000, seed=1)
        assert programs.count_lines("list") == count
        assert programs.count_lines("diff --all --revision 0") == count
        programs.count_lines("undo --all --revision 0 --yes")
        assert http.get("/v1/kv?limit=1&keys_only").json()["items"] == []
    assert above_the_limit(programs.peaks) == {}
    return programs.own_peaks


def test_3_gb_need_no_more_memory_than_300_mb(tmp_path: Path) -> None:
    """This test needs about 20 GB of disk space.

    The comparison ignores the archiver's child process, which runs at varying times. LIMIT_MIB includes it.
    """
    small, large = own_peaks_with(tmp_path / "small", DATA_BYTES), own_peaks_with(tmp_path / "large", 10 * DATA_BYTES)
    assert {line: (small[line], peak) for line, peak in large.items() if peak > small[line] + NOISE_MIB} == {}
