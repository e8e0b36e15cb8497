"""Observes the import of a class, and reports the project files that the class depends on.

* A file is reported before Python reads it. `oarlock dev --reload` therefore watches the file even if its import fails,
  or if it changes during the import.
* If a module is not found, the paths at which the user could create it are reported.
* The cached bytecode of each reported file is deleted. To decide whether cached bytecode is current, Python checks only
  the source file's size and its modification time in whole seconds, so it can miss a quick edit. A member would then
  run the previous code.
"""

import ast
import contextlib
import importlib.util
import sys
from collections.abc import Callable, Iterator, Sequence
from importlib.machinery import ModuleSpec
from pathlib import Path
from types import ModuleType

from oarlock.cli.process.source_files import fingerprint, is_project_path


class ImportTracker:
    """An import finder that records imports without changing them.

    It calls `report` once for each source path, with a fingerprint that changes whenever the file changes.
    """

    def __init__(self, report: Callable[[str, str], None]) -> None:
        self._report = report
        self._reported: set[Path] = set()
        self._packages: dict[Path, str] = {}  # Maps each source file to the package that its relative imports refer to.

    def add(self, path: Path) -> None:
        """Passes a path to the `report` callback, unless it was passed before. The path may be outside the project."""
        path = path.absolute()
        if path in self._reported:
            return
        self._reported.add(path)
        self._report(str(path), fingerprint(str(path)))
        if path.suffix == ".py":
            with contextlib.suppress(OSError):
                Path(importlib.util.cache_from_source(str(path))).unlink()

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        for finder in sys.meta_path:
            find = getattr(finder, "find_spec", None) if finder is not self else None
            spec: ModuleSpec | None = find(name, path, target) if find is not None else None
            if spec is not None:
                if spec.has_location and spec.origin:
                    self._add_module(Path(spec.origin), spec.parent or "")
                return spec
        self._search(name, sys.path if path is None else path)
        return None

    def follow_deferred_imports(self) -> None:
        """Finds the modules that the project imports inside functions, and reports their source files for watching.

        These imports have not run yet, so this method finds them by parsing the source code. Raises SyntaxError.
        """
        imported, scanned = set(self._packages), set[Path]()
        while pending := [file for file in self._packages if file not in scanned]:
            for file in pending:
                scanned.add(file)
                try:
                    tree = ast.parse(file.read_bytes(), str(file))
                except OSError:  # The file has just been deleted, which causes another reload.
                    continue
                functions = [n for n in ast.walk(tree) if isinstance(n, ast.FunctionDef | ast.AsyncFunctionDef)]
                for scope in functions if file in imported else [tree]:
                    for name in _imported_names(scope, self._packages[file]):
                        self._follow(name)

    def _follow(self, name: str) -> None:
        """Reports the source paths of the module `name` and of its parent packages."""
        parts = name.split(".")
        spec = self.find_spec(parts[0], None)
        directories = list(spec.submodule_search_locations or ()) if spec is not None else []
        for length in range(2, len(parts) + 1):
            directories = self._search(".".join(parts[:length]), directories)

    def _search(self, name: str, directories: Sequence[str]) -> list[str]:
        """Reports the paths to watch for the module `name`, whether or not they exist yet.

        The module could be in any of `directories`, but only paths within the user's project are reported. Returns the
        directories in which to search for the module's submodules.
        """
        parent, _, last = name.rpartition(".")
        candidates = [Path(directory).absolute() / last for directory in directories]
        for candidate in filter(is_project_path, candidates):
            self.add(candidate)
            self._add_module(candidate.with_name(f"{last}.py"), parent)
            self._add_module(candidate / "__init__.py", name)
        return [str(candidate) for candidate in candidates]

    def _add_module(self, file: Path, package: str) -> None:
        if is_project_path(file):
            self.add(file)
            if file.suffix == ".py" and file.is_file():
                self._packages.setdefault(file, package)


def _imported_names(scope: ast.AST, package: str) -> Iterator[str]:
    """Finds the import statements in the syntax tree `scope`, and yields each imported name, fully qualified.

    With `from a import b`, the name `a.b` may refer to a class or a function instead of a module.
    """
    for node in ast.walk(scope):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            try:
                module = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
            except ImportError:  # The relative import has no parent package, so it refers to no file.
                continue
            yield from (module if alias.name == "*" else f"{module}.{alias.name}" for alias in node.names)
