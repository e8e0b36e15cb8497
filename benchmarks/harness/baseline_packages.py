"""Lists and installs the pinned Python packages that a benchmark compares with.

python -m benchmarks.harness.baseline_packages
"""

import pathlib
import re

from tools.programs.python_packages import install

_BENCHMARKS = pathlib.Path(__file__).parents[1]
PYSYNCOBJ = _BENCHMARKS / "machines/requirements.txt"
ETCD_CLIENTS = _BENCHMARKS / "python_client/requirements.txt"


def version(requirements: pathlib.Path, package: str) -> str:
    (pinned,) = re.findall(rf"(?m)^{package}==(\S+)", requirements.read_text())
    return str(pinned)


if __name__ == "__main__":
    for file in (PYSYNCOBJ, ETCD_CLIENTS):
        print(install(file))
