"""Tests `oarlock usage --from` and the command's text output."""

import gzip
import json
from contextlib import closing
from pathlib import Path

import pytest
from examples.seats import Seats
from tests.support.backup_files import damaged_backup, newer_backup
from tests.support.etcd_snapshot_files import delete, etcd_snapshot, put
from tests.support.state_machine_driver import Driver
from tests.unit.cli.support import run
from tests.unit.machine.support import OLD
from typer.testing import CliRunner

from oarlock.cli.app import build_app
from oarlock.cli.output import FAILED
from oarlock.typed import TypedMachine

EXPECTED = """\
SIZE     SHARE  KEYS  LIVE     HISTORY  CHANGES  PREFIX OR KEY
8.0 KiB  100%   3     2.0 KiB  6.0 KiB  5        (total)
8.0 KiB  100%   2     2.0 KiB  6.0 KiB  4        /registry/
6.0 KiB  75%    0     0 B      6.0 KiB  2          /registry/events/
2.0 KiB  25%    1     2.0 KiB  0 B      1          /registry/pods/
20 B     0%     1     20 B     0 B      1          (other)
1 B      0%     1     1 B      0 B      1        base64:/w==

SIZE     SHARE  KEYS  LIVE     HISTORY  CHANGES  LARGEST KEYS
6.0 KiB  75%    0     0 B      6.0 KiB  2        /registry/events/a/b
2.0 KiB  25%    1     2.0 KiB  0 B      1        /registry/pods/web/a
20 B     0%     1     20 B     0 B      1        /registry/nodes/\\x1b[2J
1 B      0%     1     1 B      0 B      1        base64:/w==

The store is at revision 6, and its history is complete.
"""


def test_text_shows_the_resource_types_of_kubernetes() -> None:
    changes = [
        put(2, b"/registry/pods/web/a", bytes(2028)),
        put(3, b"/registry/events/a/b", bytes(6104)),
        delete(4, b"/registry/events/a/b"),
        put(5, b"/registry/nodes/\x1b[2J"),
        put(6, b"\xff"),
    ]
    result = CliRunner().invoke(build_app(), ["usage", "--limit", "2", "--from", "-"], input=etcd_snapshot(changes))
    assert result.stdout == EXPECTED


def test_etcd_snapshot_may_exceed_the_limits_of_an_import() -> None:
    snapshot = etcd_snapshot([put(2, b"k" * 70_000), put(3, b"v", bytes(2_000_000))])
    keys = json.loads(run("usage", "--from", "-", stdin=snapshot).stdout)["largest_keys"]
    assert [key["live_bytes"] for key in keys] == [2_000_001, 70_000]


def test_backup_of_the_first_release_is_measured() -> None:
    usage = json.loads(run("usage", "--from", "-", stdin=gzip.decompress(OLD.read_bytes())).stdout)
    assert (usage["keys"], usage["live_bytes"], usage["changes"], usage["revision"]) == (3, 20, 6, 6)


@pytest.mark.slow
def test_unusable_file_is_explained(tmp_path: Path) -> None:
    with closing(Driver(tmp_path / "state", TypedMachine(Seats))) as driver:
        driver.noop()
        driver.environment.copy_to(tmp_path / "custom")
    files = {
        "not an Oarlock snapshot": b"",
        "damaged": damaged_backup(),
        "format 9": newer_backup(),
        "does not match the SHA-256": etcd_snapshot([put(2, b"before")]).replace(b"before", b"after!"),
        "custom state machine": (tmp_path / "custom").read_bytes(),
    }
    for cause, data in files.items():
        result = run("usage", "--from", "-", stdin=data)
        assert (result.exit_code, json.loads(result.stderr)["code"]) == (FAILED, "bad_backup")
        assert cause in result.stderr
