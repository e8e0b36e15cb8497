"""A program that loads the user's class as a member would, and describes the class in a file.

Its arguments are the value of `--machine` and the path of the output file. The program writes each source file's path
to the output file as soon as it finds the source file, so `oarlock dev` learns which files to watch even if the import
hangs or crashes.
"""

import inspect
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path

import msgspec

from oarlock.api.openapi.machine import add_machine_paths
from oarlock.base.child_process import stop_with_parent
from oarlock.cli.dev.hints import Example, examples_of
from oarlock.cli.dev.import_tracking import ImportTracker
from oarlock.cli.dev.probe_messages import LoadedClass, LoadError, Message, SourceFile
from oarlock.cli.output import CommandError
from oarlock.cli.process.machine_loader import describe_import_error, load
from oarlock.typed import Machine


def probe(machine_spec: str, send: Callable[[Message], None]) -> None:
    tracker = ImportTracker(lambda path, fingerprint: send(SourceFile(path, fingerprint)))
    if (module_spec := machine_spec.rpartition(":")[0]).endswith(".py"):
        tracker.add(Path(module_spec))
    sys.meta_path.insert(0, tracker)
    try:
        cls = load(machine_spec)
    except CommandError as error:
        send(LoadError(str(error)))
        return
    finally:
        sys.meta_path.remove(tracker)
    if file := getattr(inspect.getmodule(cls), "__file__", None):
        tracker.add(Path(file))  # The class's own file is watched even if it is in an installed package.
    schema = cls._schema() | {name: field.exact_schema for name, field in cls._fields.items()}
    send(LoadedClass(cls.__name__, cls.version, schema, _examples(cls)))
    try:
        tracker.follow_deferred_imports()
    except SyntaxError as error:
        send(LoadError(f"a module that is imported inside a function has an error: {describe_import_error(error)}"))


def _examples(cls: type[Machine]) -> list[Example]:
    try:
        return examples_of(cls, add_machine_paths({"paths": {}}, cls))
    except Exception as error:  # The class can run even if OpenAPI cannot describe its types.
        sys.stderr.write(f"no example requests are available for {cls.__name__}: {error}\n")
        return []


def main() -> None:
    stop_with_parent(signal.SIGTERM)
    machine_spec, path = sys.argv[1:]
    with open(path, "wb", buffering=0) as out:

        def send(message: Message) -> None:
            out.write(msgspec.json.encode(message) + b"\n")

        probe(machine_spec, send)
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(0)  # A normal exit would wait for any thread that the user's module has started.


if __name__ == "__main__":
    main()
