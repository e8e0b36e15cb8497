"""What ended a scenario or a test: an oracle, or only a crash. Pure.

Rule of this module: a crash, an import error and a search that gave up are no verdicts of an oracle.
"""

import re

CRASH, GAVE_UP = "a crash", "a search that gave up"
ORACLE, OWN_ASSERTION = "an oracle", "an assertion of the product"  # what makes a test fail

OWN = ("AssertionError", "InvariantViolated", "LocalError")  # of the product itself
CRASHES = (
    *("NameError", "UnboundLocalError", "AttributeError", "ImportError", "ModuleNotFoundError", "TypeError"),
    *("SyntaxError", "IndentationError", "RecursionError"),
)
LOOKUPS = ("KeyError", "IndexError")  # crashes in the product; in a test it is the answer that is missing

_ORACLE = re.compile(r"Violated: \[([a-z ]+)\]")
_GAVE_UP = re.compile(r"Violated: \[search\] .* \(search result: unknown\)")
_RAISED = re.compile(r"^(\S+\.py):\d+: (\w+)$", re.MULTILINE)  # how pytest ends a traceback
_MARGIN = re.compile(r"^ +\| ", re.MULTILINE)
_RAISED_IN_GROUP = re.compile(r'^  File "(.+)", line \d+, in .+\n(?:    .*\n)*(?:\w+\.)*(\w+)(?::|$)', re.MULTILINE)


def of_scenario(failure: str) -> str:
    """The oracle's name, CRASH or GAVE_UP, of a failed scenario of the simulation."""
    found = _ORACLE.match(failure)
    if found is None or found[1] == "uncaught":
        return CRASH
    return GAVE_UP if _GAVE_UP.match(failure) else found[1]


def of_test(output: str) -> str:
    """ORACLE, OWN_ASSERTION or CRASH, of a test that failed, from what pytest printed (`--tb=auto`). Of several
    exceptions the best counts: hypothesis raises all that it found as a group, and pytest leaves the tracebacks of a
    group as Python prints them."""
    raised = _RAISED.findall(output)[-1:] or _RAISED_IN_GROUP.findall(_MARGIN.sub("", output))
    verdicts = [_verdict(file, kind) for file, kind in raised if not kind.endswith("ExceptionGroup")]
    return next((verdict for verdict in (ORACLE, OWN_ASSERTION) if verdict in verdicts), CRASH)


def _verdict(file: str, kind: str) -> str:
    own = "node/oarlock/" in file
    if kind in CRASHES or (own and kind in LOOKUPS):
        return CRASH
    return OWN_ASSERTION if own and kind in OWN else ORACLE
