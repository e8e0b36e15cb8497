"""Compares the class attributes and the global variables of a state machine before and after a command or query.

* A call that changes a class attribute, or an object in one, fails, and the change is undone.
* A change to a global variable, a closure or a helper's default argument is only logged, because it cannot be
  distinguished from a cache, a metric or the work of another thread.
* Other code may change any of them between calls, for example to configure the class.
* Queries run in threads, beside each other and beside a command. A change cannot be traced to one thread, and every
  running call may have read it, so all of them fail. The guard has no lock, because a query can be paused or aborted.

A comparison takes time in proportion to the number of elements. Large attributes and global variables are therefore
compared only for the first call of each command or query, and then for a sample of its calls.
"""

import sys
import threading
import types
from collections import Counter
from collections.abc import Callable, Iterator
from functools import cached_property
from typing import Final

from oarlock.base.event_logging import log
from oarlock.typed.definition import Machine
from oarlock.typed.errors import NotReplicated
from oarlock.typed.unreplicated.snapshot import Attributes, Snapshot, is_application_module

SMALL_SIZE: Final = 100  # An attribute with at most this many elements is compared for every call.
# These are the average numbers of elements that are compared for one call.
SMALL_BUDGET: Final = 2000
LARGE_BUDGET: Final = 100
GLOBALS_BUDGET: Final = 2

_OWN_NAMES: Final = frozenset({*vars(Machine), "_abc_impl"})


class _Watch:
    """A snapshot that is compared for as many calls as `budget` allows. `take` creates the snapshot."""

    def __init__(self, take: Callable[[], Snapshot], budget: int, *, only_logs: bool = False) -> None:
        self._take, self._budget, self.only_logs = take, budget, only_logs
        self.running: dict[int, list[str]] = {}  # for the thread of each checked call, the changes undone during it
        self.snapshot = take()
        self.interval = 1 + self.snapshot.size // budget

    def renew(self) -> None:
        self.snapshot = self._take()
        self.interval = 1 + self.snapshot.size // self._budget


class StateGuard:
    """All threads share this object. With `checks_every_call`, nothing is sampled."""

    def __init__(self, cls: type[Machine], *, checks_every_call: bool) -> None:
        self._home = cls.__module__.partition(".")[0]
        self._bases = [base for base in cls.__mro__ if base is not Machine and self._is_guarded(base)]
        self._checks_every_call = checks_every_call
        self._calls: Counter[str] = Counter()
        self._offenders: set[str] = set()  # the calls that have changed an attribute, which are no longer sampled
        self._ignored: set[str] = set()  # the variables that have been logged, or that other code changes

    def before(self, command: str, *, is_sampled: bool = True) -> list[_Watch]:
        """Prepares to run a command, a query or a migration. Pass the result to `after`, in the same thread."""
        count = 0 if self._checks_every_call or not is_sampled or command in self._offenders else self._calls[command]
        thread = threading.get_ident()
        self._calls[command] += 1
        watches = [watch for watch in self._watches if not count % watch.interval]
        for watch in watches:
            watch.running.pop(thread, None)  # An aborted query may not have reached `after`.
            if not watch.snapshot.is_unchanged() and not watch.running:  # A running call may be the cause.
                if watch.only_logs:  # The application's own threads may keep changing these variables.
                    self._ignored.update(watch.snapshot.changes(undo=False))
                elif watch.interval > 1 and not self._checks_every_call:  # An unsampled call may be the cause.
                    self._log(watch.snapshot.changes(undo=False))
                watch.renew()
            watch.running[thread] = []
        return watches

    def after(self, command: str, watches: list[_Watch]) -> NotReplicated | None:
        """Undoes the call's changes to class attributes, and returns the error with which it must then fail."""
        undone: list[str] = []
        for watch in watches:
            try:
                if not watch.snapshot.is_unchanged():
                    self._handle_change(command, watch)
            finally:
                undone += watch.running.pop(threading.get_ident(), ())
        if not undone:
            return None
        self._offenders.add(command)
        return NotReplicated(
            f"it, or a concurrent call, changed the class attribute {undone[0]}, which is not replicated; declare it as"
            " a Table or a Value if it is state, or use functools.cache for a cache"
        )

    def _handle_change(self, command: str, watch: _Watch) -> None:
        labels = watch.snapshot.changes(undo=False)
        if watch.only_logs:
            self._log(labels, command=command)
            watch.renew()
            return
        for undone in watch.running.copy().values():  # This comes first, because the undo hides the change from them.
            undone.extend(labels)
        watch.snapshot.changes(undo=True)
        if not labels and len(watch.running) == 1 and not watch.snapshot.is_unchanged():
            watch.renew()

    def _log(self, labels: list[str], **details: str) -> None:
        for label in sorted(set(labels) - self._ignored):
            self._ignored.add(label)
            effect = "the change is not replicated, and is lost at a restart; keep state in a Table or a Value"
            log.warning("state_not_replicated", variable=label, effect=effect, **details)

    @cached_property
    def _watches(self) -> list[_Watch]:
        """The snapshots are taken late, because the module may complete the class after its definition."""
        large = {label for label, value in self._attributes() if self._is_large(value)}
        watches = [
            _Watch(lambda: self._take_attributes(lambda label: label not in large, self._bases), SMALL_BUDGET),
            _Watch(lambda: self._take_attributes(large.__contains__, []), LARGE_BUDGET),
            _Watch(self._take_globals, GLOBALS_BUDGET, only_logs=True),
        ]
        return [watches[0], *(watch for watch in watches[1:] if watch.snapshot.size)]

    def _is_guarded(self, base: type) -> bool:
        return issubclass(base, Machine) or is_application_module(base.__module__, self._home)

    def _attributes(self) -> Iterator[tuple[str, object]]:
        for base in self._bases:
            for name, value in list(vars(base).items()):
                if name not in _OWN_NAMES and not name.startswith("__"):
                    yield f"{base.__name__}.{name}", value

    def _is_large(self, value: object) -> bool:
        snapshot = Snapshot(self._home)
        snapshot.add("", value, SMALL_SIZE)
        return snapshot.size > SMALL_SIZE

    def _take_attributes(self, is_included: Callable[[str], bool], classes: list[type]) -> Snapshot:
        snapshot = Snapshot(self._home)
        for cls in classes:
            snapshot.add_class(cls)
        for label, value in self._attributes():
            if is_included(label):
                snapshot.add(label, value)
        return snapshot

    def _take_globals(self) -> Snapshot:
        """Follows the methods, and the application's functions that they name."""
        snapshot, seen = Snapshot(self._home), set[object]()
        pending = [member for base in self._bases for member in vars(base).values()]
        while pending:
            function = pending.pop()
            function = function.__func__ if type(function) in (staticmethod, classmethod) else function
            if type(function) is not types.FunctionType or function in seen:
                continue
            seen.add(function)
            pending.append(vars(function).get("__wrapped__"))
            if is_application_module(str(function.__globals__.get("__name__")), self._home):
                for label, variable in _variables(function):
                    (value,) = variable.copy().values()
                    pending.append(value)
                    if label not in self._ignored and not (callable(value) or type(value) is types.ModuleType):
                        snapshot.add(label, variable)
        return snapshot


def _variables(function: types.FunctionType) -> Iterator[tuple[str, Attributes]]:
    """Yields the global variables, the closure and the default arguments of a function."""
    scope, code = function.__globals__, function.__code__
    if (module := sys.modules.get(scope.get("__name__", ""))) is not None and vars(module) is scope:
        for name in sorted(scope.keys() & _names(code)):
            yield f"{module.__name__}.{name}", Attributes(module, [name])
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        if cell != types.CellType():  # An empty cell cannot be read.
            yield f"{name} in {function.__qualname__}", Attributes(cell, ["cell_contents"])
    for name in ("__defaults__", "__kwdefaults__"):
        if getattr(function, name):
            yield f"a default argument of {function.__qualname__}", Attributes(function, [name])


def _names(code: types.CodeType) -> set[str]:
    nested = (_names(inner) for inner in code.co_consts if isinstance(inner, types.CodeType))
    return set(code.co_names).union(*nested)
