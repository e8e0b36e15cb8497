"""The version of this checkout, for tools that cannot import Oarlock. Standard library only."""

import runpy
from pathlib import Path

VERSION: str = runpy.run_path(str(Path(__file__).resolve().parents[1] / "node/oarlock/version.py"))["__version__"]
_series, _, _patch = VERSION.rpartition(".")
NEXT_VERSION = f"{_series}.{int(_patch) + 1}"  # The end-to-end tests upgrade to images that report this version.
