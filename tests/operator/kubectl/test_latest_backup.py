"""The list of a store, the choice of its latest backup, and the spec that a restore takes from it."""

import json
import os
from pathlib import Path
from typing import Any

import pytest
from tests.operator.backups.store_support import DESTINATION, PROD, Members, order
from tests.operator.backups.support import BACKUP, live
from tests.operator.fake.backups import BackupSim
from tests.operator.kubectl.support import SPEC, entry, put

from oarlock.cli.output import CommandError
from oarlock_kubectl.listing_pod import read_progress
from oarlock_kubectl.restore.latest_backup import choose_latest
from oarlock_kubectl.restore.spec import build_cluster_manifest
from oarlock_operator import names
from oarlock_operator.api.spec import Spec
from oarlock_operator.backups import __main__ as program
from oarlock_operator.backups import listing_format
from oarlock_operator.backups.job_protocol import (
    MANIFEST,
    ORDER_VARIABLE,
    JobOrder,
    JobOutcome,
    MemberAddress,
)
from oarlock_operator.backups.listing_format import CatalogEntry
from oarlock_operator.backups.recorded_spec import record_spec
from oarlock_operator.backups.worker import listing
from oarlock_operator.backups.worker.stores import open_store


async def test_the_list_shows_the_state_of_each_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    _, incomplete, truncated, invalid, closed = (put(tmp_path / "raft", entry(day)) for day in range(1, 6))
    (incomplete / MANIFEST).unlink()
    (truncated / "a.snapshot").write_bytes(b"")
    (invalid / MANIFEST).write_text("{")
    put(tmp_path / ".snapshot", entry(1))
    (tmp_path / MANIFEST).write_text('{"of": "a different program"}')
    scandir = os.scandir  # root can read any directory, so the error is injected

    def guarded(path: str) -> Any:
        if path == str(closed):
            raise PermissionError(13, "Permission denied", path)
        return scandir(path)

    with monkeypatch.context() as patched:
        patched.setattr(os, "scandir", guarded)
        found = await listing.list_entries(open_store(DESTINATION, "", {}, str(tmp_path)))
    states = ["Complete", "Incomplete", "Damaged", "Damaged", "Unreadable"]
    assert [(one.directory, one.state) for one in found] == [(f"raft/three/0{n + 1}", states[n]) for n in range(5)]


async def test_backup_job_records_the_spec_and_the_listing_returns_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    class Closing(Members):
        async def close(self) -> None:
            pass

    monkeypatch.setattr(program, "TERMINATION_LOG", str(tmp_path / "result"))
    monkeypatch.setattr(program, "SECRETS", str(tmp_path))
    monkeypatch.setattr(program, "MemberClient", lambda http: Closing())
    monkeypatch.setattr(program, "open_store", lambda *arguments: open_store(*arguments, str(tmp_path)))
    monkeypatch.setattr(names, "PROGRESS_PORT", 0)
    spec = {"pod": {"annotations": {"long": "x" * 5000}}}
    take = order("take", PROD).model_copy(update={"spec": spec, "members": (MemberAddress(host="a"),)})
    for wanted in (take, JobOrder(action="list", cluster="", destination=DESTINATION)):
        monkeypatch.setenv(ORDER_VARIABLE, wanted.model_dump_json(exclude_defaults=True))
        assert await program.main() == 0
        result = (tmp_path / "result").read_text()
        assert len(result) < 4096, "Kubernetes would truncate the termination message"
        assert not JobOutcome.model_validate_json(result).reason
    (listed,) = listing_format.decode(capsys.readouterr().out)
    assert listed.taken is not None
    assert (listed.directory, listed.taken.spec, listed.taken.access_rights) == ("demo/1", spec, False)


async def test_the_operator_gives_the_job_the_spec_to_record() -> None:
    sim = BackupSim()
    sim.add_cluster()
    sim.objects[names.KIND, "demo"]["spec"] |= {"image": "example/counter:1"}
    sim.put(names.BACKUP_KIND, "one", BACKUP)
    await live(sim, 20, until=lambda: ("Job", "one-take") in sim.objects)
    (container,) = sim.objects["Job", "one-take"]["spec"]["template"]["spec"]["containers"]
    value = next(one["value"] for one in container["env"] if one["name"] == ORDER_VARIABLE)
    assert json.loads(value)["spec"]["image"] == "example/counter:1"


async def test_listed_backups_share_an_equal_spec(tmp_path: Path) -> None:
    for day, replicas in enumerate((3, 5, 3), 1):
        put(tmp_path / "raft", entry(day, spec={"replicas": replicas}))
    specs = [
        one.taken and one.taken.spec
        for one in await listing.list_entries(open_store(DESTINATION, "", {}, str(tmp_path)))
    ]
    assert specs == [{"replicas": 3}, {"replicas": 5}, {"replicas": 3}]
    assert specs[0] is specs[2]


def test_a_long_list_fits_into_a_log_and_a_partial_one_is_noticed() -> None:
    spec = record_spec(Spec.model_validate(SPEC))
    entries = [entry(day, spec=spec) for day in range(1, 2001)]
    lines = listing_format.encode(entries)
    assert len(lines) > 2
    assert sum(map(len, lines)) < 150 * len(entries), "50,000 backups must fit into 10 MiB"
    assert listing_format.decode("\n".join(["a log line", lines[0], "another", *lines[1:]])) == entries
    for partial in (lines[1:], lines[:-1], [lines[0], *lines[2:]], []):
        with pytest.raises(ValueError, match="decompressing"):
            listing_format.decode("\n".join(partial))


STAGING = [entry(1), entry(2), entry(3, "staging/three", "s"), entry(4, "prod/other", "o")]
RECREATED = [entry(1), entry(2), entry(3, cluster_id="b", revision=-1), entry(4, cluster_id="b", revision=1)]
BROKEN = [
    CatalogEntry(directory="three/00", state="Incomplete", problem="it is old"),
    CatalogEntry(directory="other/09", state="Incomplete", problem="it is of a different cluster"),
    CatalogEntry(directory="three/03", state="Incomplete", problem="it has no manifest"),
]


@pytest.mark.parametrize(
    ("entries", "wanted", "cluster_id", "directory", "warning"),
    [
        ([entry(2), entry(1), entry(3, "prod/other")], "three", "", "three/02", ""),
        (STAGING, "prod/three", "", "three/02", ""),
        (STAGING, "staging/three", "", "three/03", ""),
        (RECREATED, "three", "a", "three/02", ""),
        (RECREATED[:3], "three", "b", "three/03", "may have been empty"),
        ([entry(1), entry(2, cluster_id="b", revision=10**9)], "three", "", "three/02", "--cluster-id a"),
        ([entry(1, revision=9), entry(2)], "three", "", "three/02", "three/01 has a higher revision"),
        ([entry(2), *BROKEN], "three", "", "three/02", "three/03 may be newer, but it has no manifest"),
        (
            [entry(1), entry(2, "three")],
            "prod/three",
            "",
            "three/01",
            "three/02 may be newer, but its manifest records no owner",
        ),
        ([entry(1), entry(2, "three")], "?/three", "", "three/02", ""),
    ],
)
def test_latest_chooses_the_expected_backup_and_warns_where_needed(
    entries: list[CatalogEntry], wanted: str, cluster_id: str, directory: str, warning: str
) -> None:
    choice = choose_latest(entries, wanted, "prod", cluster_id)
    assert choice.directory == directory
    assert [warning in one for one in choice.warnings] == ([True] if warning else [])


@pytest.mark.parametrize(
    ("entries", "reason", "message"),
    [
        (STAGING, "ambiguous", r"--of prod/three .*; --of staging/three"),
        (STAGING[2:], "ambiguous", r"outside the namespace prod. Choose one: --of staging/three"),
        ([entry(1), entry(2, "three")], "ambiguous", r"--of \?/three"),
        (RECREATED, "ambiguous", r"re-created empty.*--cluster-id a .*revision 2\); --cluster-id b"),
        ([entry(1), entry(2, cluster_id="b"), entry(3)], "ambiguous", "during the same period"),
        ([*STAGING[3:], *BROKEN], "no_backup", "it has no manifest.*--of prod/other"),
        ([], "no_backup", "no complete backup of three$"),
    ],
)
def test_latest_fails_if_the_choice_is_ambiguous_or_empty(
    entries: list[CatalogEntry], reason: str, message: str
) -> None:
    with pytest.raises(CommandError, match=message) as error:
        choose_latest(entries, "three", "prod")
    assert error.value.reason == reason


def test_a_restore_takes_the_recorded_spec_without_secrets() -> None:
    written = entry(1, spec=record_spec(Spec.model_validate(SPEC))).model_dump_json()
    assert "hunter2" not in written
    taken = CatalogEntry.model_validate(json.loads(written)).taken
    made, notes = build_cluster_manifest("three", {"keyPrefix": ""}, None, taken)
    spec = made["spec"]
    assert (spec["replicas"], spec["image"], spec["storage"]["size"]) == (5, "example/counter:1", "20Gi")
    assert (spec["tls"]["secretName"], spec["auth"]["userNamespaces"]) == ("three-tls", ["app"])
    assert spec["pod"] == {"securityContext": {}, "env": SPEC["pod"]["env"][::2]}  # type: ignore[index]
    assert (spec["bootstrap"], "hibernated" in spec) == ({"restore": {"keyPrefix": ""}}, False)
    for expected in ("example/counter:1", "TLS Secret three-tls", "pod.env.DATABASE"):
        assert expected in " ".join(notes)


@pytest.mark.parametrize("original", ["exists", "is gone"])
def test_a_copy_keeps_tls_and_auth_but_not_the_originals_certificate(original: str) -> None:
    like = {"metadata": {"name": "three"}, "spec": SPEC} if original == "exists" else None
    made, notes = build_cluster_manifest(
        "copy", {}, like, None if like else entry(1, spec=record_spec(Spec.model_validate(SPEC))).taken
    )
    spec = Spec.model_validate(made["spec"])
    assert spec.tls is not None
    assert (spec.tls.mode, spec.tls.secret_name, spec.tls.alternative_names) == ("Required", None, ())
    assert spec.auth is not None
    assert (spec.auth.enabled, spec.auth.user_namespaces, spec.hibernated) == (True, (), False)
    assert "new CA" in " ".join(notes)
    assert "own client token" in " ".join(notes)


def test_restore_warns_if_the_backup_has_no_recorded_spec() -> None:
    made, notes = build_cluster_manifest("three", {}, None, entry(1).taken)
    assert list(made["spec"]) == ["bootstrap"]
    assert "requires TLS and tokens" in notes[0]


@pytest.mark.parametrize(
    "status",
    [
        {"phase": "Failed", "reason": "Evicted", "message": "x not found"},
        {"conditions": [{"reason": "Unschedulable", "message": 'persistentvolumeclaim "x" not found'}]},
        {
            "containerStatuses": [
                {
                    "name": "backup",
                    "state": {"waiting": {"reason": "CreateContainerConfigError", "message": 'secret "x" not found'}},
                }
            ]
        },
    ],
)
def test_a_listing_pod_that_cannot_run_is_not_waited_for(status: dict[str, Any]) -> None:
    with pytest.raises(CommandError, match=r"cannot run.*not found"):
        read_progress({"status": status})


@pytest.mark.parametrize(("name", "kept"), [("three", True), ("copy", False)])
def test_copy_returns_to_the_pod_monitor_of_the_operator(name: str, kept: bool) -> None:
    labels = {"team": "shop", "monitoring.oarlock.dev/own-monitor": "true"}
    original = {"metadata": {"name": "three"}, "spec": {"pod": {"labels": labels}}}
    made, _ = build_cluster_manifest(name, {}, original, None)
    assert made["spec"]["pod"]["labels"] == (labels if kept else {"team": "shop"})
