"""No secret stands in a log, nor in what objects say of themselves; no value of a log line looks like another line."""

import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from tests.operator.builders import world

from oarlock.runtime.settings import NodeSettings
from oarlock_operator.state.observed import Endpoint

SECRET = "a-token-that-nobody-may-see"
NODE = "from oarlock.cli.process.log_setup import *; configure(LogFormat({0!r}), LogLevel.DEBUG)"
OPERATOR = "from oarlock_operator.logs import configure; configure('DEBUG', {0!r})"
BAD_LUCK = """
import logging
from oarlock.base.event_logging import log

def serve(authorization, key):
    try:
        raise ValueError("failed at " + key)
    except ValueError:
        log.exception("request_failed", key=key)
        logging.getLogger("uvicorn.error").exception("failed at %s", key)

serve("-".join(["a", "token", "that", "nobody", "may", "see"]), "a\\x1b[2J\\r\\n[info] member_stopped")
"""


@pytest.mark.slow
@pytest.mark.parametrize("format_", ["json", "console"])
@pytest.mark.parametrize("configure", [NODE, OPERATOR], ids=["node", "operator"])
def test_logs_omit_local_variables_and_escape_control_characters(configure: str, format_: str) -> None:
    program = configure.format(format_) + BAD_LUCK
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    output = done.stderr + done.stdout
    assert output.count("Traceback (most recent call last)") == 2
    assert output.count("request_failed") == 1
    assert SECRET not in output
    assert not {"\x1b", "\r"} & set(output)
    assert output.count("failed at a") >= 3
    if format_ == "json":
        assert len(output.splitlines()) == 2


def test_repr_does_not_contain_tokens() -> None:
    settings = NodeSettings("a", Path("/"), "http://a:1", "http://a:2", SECRET, accepted_tokens=(SECRET,))
    assert settings.token == SECRET
    assert SECRET not in f"{settings!r} {Endpoint('10.0.0.1', SECRET)!r}"
    assert SECRET not in repr(replace(world(), token=SECRET, spare_token=SECRET))
