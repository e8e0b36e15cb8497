"""Runs `oarlock export` and `oarlock import` between two real clusters."""

import codecs
import json
import stat
from datetime import UTC, datetime, timedelta

import httpx
import pytest
from tests.integration.support.commands import Shell, running

from oarlock.cli.output import FAILED, UNKNOWN, USAGE
from oarlock.client import Client


class Side:
    def __init__(self, members):
        self.shell = Shell.of(members)
        self.url = self.shell.variables["OARLOCK_ENDPOINTS"]
        self.store = Client(self.url)

    def values(self, prefix):
        return {item.key: item.value for item in self.store.list(prefix)}

    def remaining_seconds(self, key):
        return httpx.get(f"{self.url}/v1/leases/{self.store.get(key).lease}").json()["remaining_seconds"]


def side_fixture(name):
    @pytest.fixture(scope="module", name=name)
    def fixture(tmp_path_factory):
        with running(tmp_path_factory.mktemp(name), "m1") as members, (side := Side(members)).store:
            yield side

    return fixture


_source, _target = side_fixture("source"), side_fixture("target")


def export_of(*entries, count=None):
    header = {"oarlock_export": 1, "prefix": "", "cluster": "test", "revision": 1}
    lines = [header, *entries, {"count": len(entries) if count is None else count}]
    return b"".join(json.dumps(line).encode() + b"\n" for line in lines)


def test_keys_values_and_ttls_are_copied_and_leased_keys_are_counted(source, target, tmp_path):
    values = {f"all/{number}": b"%d" % number for number in range(2500)}
    values |= {
        "all/\udcff//..": b"\xff\0\n",
        "all/empty": b"",
        "all/large": b"\1" * 1_500_000,
        "all/é": "\u2028".encode(),
    }
    source.store.put_many(values)
    source.store.put("all/session", "s", ttl=500)
    source.store.put("allow", "outside")
    file = tmp_path / "all.jsonl"
    with source.store.lease(ttl=60) as lease, source.store.lock("all/lock"):
        source.store.put("all/leased", "l", lease=lease.id)
        summary = json.loads(source.shell.output("export", "all/", file, "--json"))
    assert (summary["exported"], summary["leased"], stat.S_IMODE(file.stat().st_mode)) == (2505, 2, 0o600)
    assert b"Imported 2,505 keys. Skipped 2 not exported." in target.shell.output("import", file)
    assert target.values("all") == values | {"all/session": b"s"}
    assert target.remaining_seconds("all/session") == pytest.approx(source.remaining_seconds("all/session"), abs=5)
    assert b"2,505 with the same value" in target.shell.output("import", "-", stdin=file.read_bytes())
    assert b"already exists" in source.shell.run("export", "all/", file).stderr


def test_a_different_value_is_replaced_only_on_request(target):
    target.store.put("kept/a", "mine")
    data = export_of({"key": "kept/a", "value": "theirs"}, {"key": "kept/b", "value": "new"})
    first, second = (target.shell.run("import", "-", stdin=data) for _ in range(2))
    assert (first.returncode, second.returncode) == (UNKNOWN, FAILED)
    assert b"including kept/a; to replace them, add --overwrite" in first.stderr
    assert target.values("kept/") == {"kept/a": b"mine", "kept/b": b"new"}
    target.shell.output("import", "-", "--overwrite", stdin=data)
    assert target.store.get("kept/a").value == b"theirs"


def test_a_repeated_import_writes_only_the_missing_keys(target):
    values = {f"repeated/{number:04}": b"v" for number in range(4500)}
    existing = dict(list(values.items())[:2100]) | {"repeated/1500": b"mine", "repeated/4400": b"v"}
    del existing["repeated/1200"]
    target.store.put_many(existing)
    result = target.shell.run("import", "-", stdin=export_of(*({"key": key, "value": "v"} for key in values)))
    assert b"including repeated/1500" in result.stderr
    assert b"Imported 2,400 keys. Skipped 2,099 with the same value, 1 with a different" in result.stderr
    assert target.values("repeated/") == values | existing


def test_an_expired_key_is_skipped_and_counted(target):
    entries = [
        {"key": f"ttl/{name}", "value": "", "expires_at": (datetime.now(UTC) + timedelta(seconds=seconds)).isoformat()}
        for name, seconds in (("past", -1), ("future", 300))
    ]
    assert json.loads(target.shell.output("import", "-", "--json", stdin=export_of(*entries)))["expired"] == 1
    assert list(target.values("ttl/")) == ["ttl/future"]
    assert 240 < target.remaining_seconds("ttl/future") <= 300


@pytest.mark.parametrize("end", [0, 0.5, -len(b'\n{"count":1503}\n'), -3, None])
def test_an_export_resumes_at_its_revision(source, tmp_path, end):
    prefix, file = f"resumed{end}/", tmp_path / "keys.jsonl"
    source.store.put_many({f"{prefix}{number:04}": "old" for number in range(1503)})
    source.shell.output("export", prefix, file)
    complete = file.read_bytes()
    file.write_bytes(complete[: len(complete) // 2 if end == 0.5 else end])
    if end != 0:
        source.store.put(f"{prefix}1502", "new")
        assert source.shell.run("export", "other/", file, "--resume").returncode == USAGE
    assert b"Exported 1,503 keys" in source.shell.output("export", prefix, file, "--resume")
    assert file.read_bytes() == complete


def test_a_key_that_is_written_again_during_an_export_gets_its_new_ttl(source, tmp_path):
    file = tmp_path / "keys.jsonl"
    source.store.put_many(dict.fromkeys(("late/deleted", "late/permanent", "late/renewed"), "old"), ttl=100)
    file.write_bytes(source.shell.output("export", "late/").partition(b"\n")[0])
    source.store.delete("late/deleted")
    source.store.put("late/permanent", "new")
    source.store.put("late/renewed", "new", ttl=1000)
    source.shell.output("export", "late/", file, "--resume")
    _, deleted, permanent, renewed, _ = map(json.loads, file.read_text().splitlines())
    assert (deleted["skipped"], permanent, renewed["value"]) == (
        "expired",
        {"key": "late/permanent", "value": "old"},
        "old",
    )
    assert datetime.fromisoformat(renewed["expires_at"]) > datetime.now(UTC) + timedelta(seconds=900)


def test_a_key_that_expires_on_only_one_side_differs(target):
    target.store.put("sides/expires", "v", ttl=100)
    target.store.put("sides/stays", "v")
    soon = (datetime.now(UTC) + timedelta(seconds=100)).isoformat()
    data = export_of({"key": "sides/expires", "value": "v"}, {"key": "sides/stays", "value": "v", "expires_at": soon})
    assert b"2 keys, including sides/expires, sides/stays;" in target.shell.run("import", "-", stdin=data).stderr
    target.shell.output("import", "-", "--overwrite", "--resume", stdin=data)
    assert [bool(item.lease) for item in target.store.list("sides/")] == [False, True]


@pytest.mark.parametrize("options", [(), ("--overwrite",)])
def test_a_resumed_import_writes_exactly_the_keys_that_the_cluster_lacks(target, tmp_path, options):
    target.store.delete_prefix("again/")
    entries = [{"key": f"again/{number:04}", "value": ""} for number in range(2500)]
    rejected = entries[1200] | {"expires_at": "2999-01-01T00:00:00Z"}
    (file := tmp_path / "keys.jsonl").write_bytes(export_of(*entries[:1200], rejected, *entries[1201:]))
    failed = target.shell.run("import", file, *options)
    assert failed.returncode == UNKNOWN
    assert b"again/1200 cannot be written" in failed.stderr
    assert b"Imported 1,999 keys. The import is complete up to line 1,001" in failed.stderr
    target.store.delete_many(["again/0000", "again/1499"])
    file.write_bytes(export_of(*entries))
    output = target.shell.output("import", file, "--resume", *options)
    assert output == b"Imported 503 keys. Skipped 1,997 with the same value.\n"
    assert len(target.values("again/")) == 2500


GOOD = export_of({"key": "saved/a", "value": "1"}, {"key": "saved/b", "value": "2"})


@pytest.mark.parametrize(
    "data",
    [
        GOOD.replace(b"\n", b"\r\n"),
        codecs.BOM_UTF8 + GOOD,
        GOOD.replace(b"\n", b" \n\n"),
        GOOD[:-1],
        codecs.BOM_UTF8 + b"\n" + GOOD,
    ],
    ids=["CRLF", "BOM", "blank lines", "no final newline", "BOM and a blank line"],
)
def test_a_file_as_people_save_it_gives_the_same_keys(target, data):
    target.store.delete_prefix("saved/")
    target.shell.output("import", "-", stdin=data)
    assert target.values("saved/") == {"saved/a": b"1", "saved/b": b"2"}


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"", "is empty"),
        (GOOD.decode().encode("utf-16"), "line 1 of FILE is invalid: it is not UTF-8"),
        (GOOD.partition(b"\n")[2], "line 1 of FILE is invalid: it is not the first line"),
        (GOOD[: GOOD.index(b'{"count')], "FILE is truncated at line 3"),
        (GOOD[:-20], "FILE is truncated at line 3"),
        (
            GOOD.replace(b'"value": "2"', b'"Value": "2"'),
            "line 3 of FILE is invalid: Object contains unknown field `Value`",
        ),
        (GOOD.replace(b', "value": "2"', b""), "line 3 of FILE is invalid: it needs exactly one of"),
        (GOOD.replace(b'"2"', b'"\xff"'), "line 3 of FILE is invalid"),
        (GOOD.replace(b'"count": 2', b'"count": 3'), "line 4 of FILE is invalid: it counts 3 keys"),
        (GOOD.replace(b'"count": 2', b'"count": 2,'), "line 4 of FILE is invalid: JSON is malformed: trailing comma"),
        (GOOD.replace(b"saved/b", b"k" * 1537), "line 3 of FILE is invalid: its key is longer than 1,536 bytes"),
        (GOOD + GOOD, "line 5 of FILE is invalid: it follows the end"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_malformed_file_is_named_with_its_line_and_imports_nothing(target, tmp_path, data, message):
    target.store.delete_prefix("saved/")
    (file := tmp_path / "keys.jsonl").write_bytes(data)
    result = target.shell.run("import", file)
    assert (result.returncode, target.values("saved/")) == (FAILED, {})
    assert message.replace("FILE", str(file)) in result.stderr.decode()
    assert b"Nothing was imported" in result.stderr


def test_a_truncated_stream_reports_what_was_imported(target):
    data = export_of(*({"key": f"cut/{number}", "value": ""} for number in range(1200)))
    result = target.shell.run("import", "-", stdin=data[:-200])
    assert (result.returncode, len(target.values("cut/"))) == (UNKNOWN, 1000)
    assert b"stdin is truncated at line 1196" in result.stderr
    assert b"Imported 1,000 keys. The import is complete up to line 1,001" in result.stderr
