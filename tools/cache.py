"""The directories in which the tools cache their builds and downloads. Standard library only."""

import fcntl
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

CACHE = Path(os.environ.get("OARLOCK_CACHE") or Path.home() / ".cache/oarlock")
KUBERNETES_CACHE = Path(os.environ.get("KT_CACHE") or Path.home() / ".cache/kt")  # tools/kube/build.sh uses it too.


@contextmanager
def made_once(target: Path) -> Iterator[Path | None]:
    """Yields an empty directory that becomes `target` if the block succeeds, or None if `target` already exists."""
    if target.exists():
        yield None
        return
    target.parent.mkdir(parents=True, exist_ok=True)
    with open(f"{target}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if target.exists():
            yield None
            return
        partial = target.with_name(f"{target.name}.partial")
        shutil.rmtree(partial, ignore_errors=True)
        partial.mkdir()
        yield partial
        partial.rename(target)
