"""Loads a member's state machine. This is either the key-value store or the user's class from `--machine`."""

import importlib
import importlib.util
import sys
import threading
import traceback
from pathlib import Path
from typing import TYPE_CHECKING

from oarlock.cli.output import USAGE, CommandError
from oarlock.cli.process.source_files import is_oarlock_file, is_project_path

if TYPE_CHECKING:
    from types import ModuleType

    from oarlock.machine.interface import StateMachine
    from oarlock.typed import Machine as UserMachine


def load_machine(machine_spec: str | None, skip: frozenset[int] = frozenset()) -> StateMachine:
    """Returns the state machine named by `machine_spec`, or the key-value store if `machine_spec` is None.

    Raises CommandError.
    """
    if machine_spec is None:
        from oarlock.kv import KvMachine

        return KvMachine()
    from oarlock.typed import TypedMachine

    return TypedMachine(load(machine_spec), skip)


def watch_commands(machine: StateMachine, data_dir: Path) -> None:
    """Starts the watchdog that detects stuck commands, if the member runs a user's state machine."""
    if not machine.executes_since:
        return
    from oarlock.typed import TypedMachine
    from oarlock.typed.legacy.watchdog import start_watchdog

    if isinstance(machine, TypedMachine):
        # The watchdog runs until the process exits.
        machine.hold = start_watchdog(machine.runtime, data_dir, threading.Event())


def suspend_frozen(machine: StateMachine, stacks: str) -> None:
    """Temporarily disables a state machine command if that command caused the member's previous process to exit.

    A member exits if a command holds the GIL for too long. `stacks` contains the stack traces that the previous process
    saved when it exited. If no command appears in those traces, this function does nothing.
    """
    if not machine.executes_since:
        return
    from oarlock.typed import TypedMachine
    from oarlock.typed.frozen_command import suspend_frozen_command

    if isinstance(machine, TypedMachine):
        suspend_frozen_command(machine.runtime, stacks)


def load(machine_spec: str) -> type[UserMachine]:
    """Imports the class that is named as `module:Class` or `path/to/file.py:Class`. Raises CommandError."""
    from oarlock.typed import Machine

    module_spec, colon, name = machine_spec.rpartition(":")
    if not colon or not module_spec or not name.isidentifier():
        raise CommandError(
            f"--machine takes MODULE:CLASS or FILE.py:CLASS, as in bank:Bank, not {machine_spec!r}", USAGE
        )
    module = _import_module(module_spec)
    cls = getattr(module, name, None)
    if not (isinstance(cls, type) and issubclass(cls, Machine)):
        class_names = [
            n for n, c in vars(module).items() if isinstance(c, type) and issubclass(c, Machine) and c is not Machine
        ]
        hint = f"it defines {', '.join(class_names)}" if class_names else "it defines no subclass of oarlock.Machine"
        raise CommandError(f"{module_spec} has no state machine class named {name!r}: {hint}", USAGE)
    return cls


def _import_module(module_spec: str) -> ModuleType:
    file = Path(module_spec)
    try:
        if module_spec.endswith(".py"):
            if not file.is_file():
                raise CommandError(f"the file {module_spec} does not exist", USAGE)
            sys.path.insert(0, str(file.resolve().parent))
            module = importlib.import_module(file.stem)
            if Path(getattr(module, "__file__", None) or "").resolve() != file.resolve():
                raise CommandError(
                    f"{module_spec} conflicts with another module named {file.stem}: rename the file", USAGE
                )
            return module
        sys.path.insert(0, str(Path.cwd()))
        return importlib.import_module(module_spec)
    except CommandError:
        raise
    except BaseException as e:
        if isinstance(e, ModuleNotFoundError) and e.name == module_spec.partition(".")[0]:
            raise CommandError(
                f"the module {e.name!r} was not found; to load a file, use the form {e.name}.py:CLASS", USAGE
            ) from None
        raise CommandError(f"{module_spec} cannot be imported: {describe_import_error(e)}", USAGE) from None


def describe_import_error(error: BaseException) -> str:
    """Returns the type and the message of an error, and its innermost traceback location in the user's code."""
    locations = [(frame.filename, frame.lineno) for frame in traceback.extract_tb(error.__traceback__)]
    message = str(error)
    if isinstance(error, SyntaxError) and error.filename:
        locations.append((error.filename, error.lineno))
        message = error.msg
    files = [(Path(name), line) for name, line in locations if not name.startswith("<")]
    project_locations = [location for location in files if is_project_path(location[0])]
    # If the class is in an installed package, that package's line is more useful than none.
    candidates = project_locations or [
        location for location in files if "site-packages" in location[0].parts and not is_oarlock_file(location[0])
    ]
    suffix = f" ({candidates[-1][0].name}, line {candidates[-1][1]})" if candidates else ""
    return f"{type(error).__name__}: {message}{suffix}"
