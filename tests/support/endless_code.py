"""Functions that never return, and that hold a lock for all or most of the time."""

import contextlib
import itertools
import time
from collections.abc import Callable, Iterator
from threading import Lock

ENDLESS: dict[str, Callable[[Lock], object]] = {}


def endless(function: Callable[[Lock], object]) -> Callable[[Lock], object]:
    ENDLESS[function.__name__] = function
    return function


class Guard:
    """Spends most of its time in a loop and in repeated calls, before it releases the lock."""

    def __init__(self, lock: Lock) -> None:
        self._lock = lock

    def __enter__(self) -> None:
        self._lock.acquire()

    def __exit__(self, *_: object) -> None:
        for _ in range(3):
            any(map(is_negative, range(3)))
        self._lock.release()


@contextlib.contextmanager
def holding(lock: Lock) -> Iterator[None]:
    with Guard(lock):
        yield


@contextlib.contextmanager
def holding_indirectly(lock: Lock) -> Iterator[None]:
    with holding(lock):
        yield


def is_negative(number: int) -> bool:
    return number < 0


@endless
def loop_that_ends_with_a_condition(lock: Lock) -> None:
    with lock:
        for number in itertools.count():
            if number < 0:
                return


@endless
def while_loop(lock: Lock) -> None:
    number = 0
    lock.acquire()
    try:
        while number >= 0:
            number += 1
    finally:
        lock.release()


@endless
def empty_loop(lock: Lock) -> None:
    with lock:
        while True:
            pass


@endless
def loop_that_begins_with_try(lock: Lock) -> None:
    with lock:
        while True:
            try:
                int("text")
            except ValueError:
                continue


@endless
def loop_that_catches_everything(lock: Lock) -> None:
    with lock:
        while True:
            try:  # noqa: SIM105
                int("text")
            except BaseException:
                pass


@endless
def handler_before_the_cleanup(lock: Lock) -> None:
    while True:
        with lock:
            try:  # noqa: SIM105
                int("text")
            except ValueError:
                pass


@endless
def loop_in_each_cleanup(lock: Lock) -> None:
    while True:
        lock.acquire()
        try:
            is_negative(0)
        finally:
            for number in range(20):
                is_negative(number)
            lock.release()


@endless
def loop_in_the_last_cleanup(lock: Lock) -> None:
    with Guard(lock):
        try:
            while True:
                is_negative(0)
        finally:
            for _ in range(3):
                time.sleep(0.01)


@endless
def cleanup_with_the_same_decorator(lock: Lock) -> None:
    def decorated(function: Callable[[], object]) -> Callable[[], object]:
        return lambda: function()

    @decorated
    def work() -> None:
        while True:
            lock.acquire()
            try:
                time.sleep(0.02)
            finally:
                decorated(time.time)()
                decorated(lock.release)()

    work()


@endless
def nested_context_managers(lock: Lock) -> None:
    while True:
        with holding_indirectly(lock):
            pass


@endless
def comprehension(lock: Lock) -> object:
    with lock:
        return [number for number in itertools.count() if number < 0]


@endless
def alternating_generators(lock: Lock) -> object:
    with lock:
        return max(zip((one for one in itertools.count()), (-one for one in itertools.count()), strict=True))


@endless
def suspended_generator(lock: Lock) -> None:
    def numbers() -> Iterator[int]:
        with lock:
            while True:
                yield 0

    generator = numbers()
    for _ in generator:
        pass


@endless
def recursion(lock: Lock) -> object:
    def fibonacci(number: int) -> int:
        return number if number < 2 else fibonacci(number - 1) + fibonacci(number - 2)

    with lock:
        return fibonacci(200)


@endless
def built_in_iterator(lock: Lock) -> object:
    with lock:
        return next(filter(is_negative, itertools.count()))


@endless
def built_in_iterator_with_cleanups(lock: Lock) -> object:
    def check(number: int) -> bool:
        with holding(lock):
            return number < 0

    return any(map(check, itertools.count()))
