"""How large the state may become where a process has few addresses: `ulimit -v` refuses a map as such a kernel does."""

import platform
import subprocess
import sys

import pytest

pytestmark = pytest.mark.skipif(
    (platform.system(), platform.machine()) != ("Linux", "x86_64"), reason="needs the address space of linux/amd64"
)

GIB = 1 << 30

STATES = """
import resource, sys
from pathlib import Path
resource.setrlimit(resource.RLIMIT_AS, (int(sys.argv[1]), resource.RLIM_INFINITY))
from oarlock.kv import KvMachine
from oarlock.machine import Environment
from oarlock.machine.file.map_size import map_bytes
states = [Environment.open(Path(sys.argv[2], str(number)), KvMachine()) for number in range(3)]
states[0].copy_to(Path(sys.argv[2], "copy"))
assert {state._env.info()["map_size"] for state in states} == {map_bytes()}
print(map_bytes())
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("addresses", "map_bytes"),
    [(512 * GIB, 128 * GIB), (4 * GIB, GIB), (-1, 1024 * GIB)],
    ids=["39 bits", "4 GiB", "47 bits"],
)
def test_map_size_is_the_largest_that_fits_all_states_in_the_address_space(
    tmp_path: object, addresses: int, map_bytes: int
) -> None:
    """Three are open at once: one that is copied, one in use, and the snapshot that takes its place."""
    command = [sys.executable, "-c", STATES, str(addresses), str(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    assert int(done.stdout) == map_bytes


def test_error_for_too_little_address_space_names_the_remedy(tmp_path: object) -> None:
    done = subprocess.run(
        [sys.executable, "-c", STATES, str(GIB), str(tmp_path)], capture_output=True, text=True, timeout=60
    )
    assert done.returncode == 1
    assert "MiB of address space for its state; raise the limit (ulimit -v)" in done.stderr
