"""Tests which changes to a module alter the digest of its index function."""

import os
import subprocess
import sys

import pytest

from oarlock.codec import Codec
from oarlock.typed.indexes.function_digest import analyze

SOURCE = """
import enum, functools, operator, re
from dataclasses import dataclass
from decimal import Decimal

class State(enum.StrEnum):
    OPEN = "open"
    DONE = "done"

class Settings:
    def __init__(self):
        self.width, self.unused = 10, 20

SETTINGS, SPACES, IGNORED, RATES = Settings(), re.compile(" +"), {"a", "an", "the"}, {State.OPEN: Decimal("1.5")}

@functools.cache
def normal(text, end="$"):
    return normal(text[1:]) if text in IGNORED else SPACES.sub("", text).lower()[: SETTINGS.width] + end

@dataclass
class Row:
    email: str
    state: State
    rank: int = 1

    def __post_init__(self):
        self._initial = self.email[:2]

    @property
    def domain(self):
        return self.email.split("@")[1]

    def unrelated(self):
        return 30

def make(factor, get=operator.attrgetter("domain")):
    return lambda row: (normal(get(row)), RATES[row.state] * factor, row.rank, row._initial, row.state is State.DONE)

key = make(3)
"""


def digest(source: str, module: str = "first") -> str:
    scope = {"__name__": module}
    exec(compile(source, f"{module}.py", "exec"), scope)
    return analyze(scope["key"], Codec(scope["Row"], "rows").declared_classes()).digest


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("lower", "upper"),
        ('"$"', '"#"'),
        ('" +"', '" *"'),
        ('"the"', '"this"'),
        ("1.5", "2.5"),
        ("10", "11"),
        ('"@"', '"."'),
        ("[:2]", "[:3]"),
        ("make(3)", "make(4)"),
        ('("domain")', '("email")'),
        ("is State", "is not State"),
    ],
)
def test_a_change_to_anything_that_the_function_uses_changes_the_digest(old, new):
    assert digest(SOURCE.replace(old, new)) != digest(SOURCE)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("import enum", "# A comment.\nimport enum"),
        ("Row:", "Row:\n    added: State"),
        ("int = 1", "int = 2"),
        ('"done"', '"done"\n    LOST = "lost"'),
        ("30", "31"),
        ("20", "21"),
        ("row", "item"),
        ("State(enum.StrEnum):", 'State(enum.StrEnum):\n    """A docstring."""'),
    ],
)
def test_an_unrelated_change_keeps_the_digest(old, new):
    assert old in SOURCE
    assert digest(SOURCE.replace(old, new), "second") == digest(SOURCE) != ""


def test_a_function_that_cannot_be_analyzed_has_no_digest():
    class Proxy:
        def __getattribute__(self, name):
            raise RuntimeError("not configured")

    assert analyze(Proxy(), {}).digest == ""


@pytest.mark.slow
def test_the_digest_is_the_same_in_a_different_process():
    script = f"from {__name__} import *; print(digest(SOURCE))"
    environment = os.environ | {"PYTHONHASHSEED": "7", "PYTHONPATH": os.pathsep.join(sys.path)}
    assert subprocess.check_output([sys.executable, "-c", script], env=environment, text=True).strip() == digest(SOURCE)
