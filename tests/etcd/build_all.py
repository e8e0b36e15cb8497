"""Calls `build()` of every tests/etcd/*/programs.py: python -m tests.etcd.build_all."""

import importlib
from pathlib import Path

if __name__ == "__main__":
    for path in sorted(Path(__file__).parent.glob("*/programs.py")):
        importlib.import_module(f"tests.etcd.{path.parent.name}.programs").build()
