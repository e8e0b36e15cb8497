"""What Prometheus has of a cluster of three, as series for `promtool test rules`, and what it makes of the alerts.

Rules of this module: the series are those that members and the operator export, by name and label (test_alerts.py holds
them against the real ones); a scenario changes some of them, from `BEGIN` on; every alert is watched in each scenario.
"""

import json
import pathlib
import re
import subprocess
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field

import yaml
from tools.monitoring.alerts import ALERTS, Alert, describe, section

STEP, BEGIN, END = 30, 40, 160  # seconds between two samples; a scenario's first sample, and the last one
LEADER, NUMBERS = 0, (0, 1, 2)
LEADER_TERM = 'oarlock_raft_leader_term{raft_cluster_id="a"}'
MEMBER = {
    "up": "1",
    "oarlock_member_ready": "1",
    "oarlock_machine_failed_timers": "0",
    "oarlock_raft_term": "3",
    LEADER_TERM: "3",
    "oarlock_raft_leader_contact_age_seconds": "0.1",
    "oarlock_raft_leader_changes_total": "1",
    "oarlock_raft_commit_wait_seconds": "0",
    "oarlock_raft_commit_stall_seconds": "0",
    'oarlock_member_impaired{cause="disk_hung"}': "0",
    "oarlock_member_cpu_throttled_ratio": "0.2",
    'oarlock_member_peer_unreachable{peer="gone-c0ffee",cause="unreachable"}': "1",  # A dead peer fires no alert.
    'oarlock_build_info{node_id="other-c0ffee"}': "1",
    "oarlock_raft_applied_index": "0+100",
    "oarlock_raft_apply_lag_entries": "0",
    'oarlock_wal_fsync_seconds_bucket{le="0.01"}': "0+99",
    'oarlock_wal_fsync_seconds_bucket{le="0.5"}': "0+100",
    'oarlock_wal_fsync_seconds_bucket{le="1.0"}': "0+100",
    'oarlock_wal_fsync_seconds_bucket{le="+Inf"}': "0+100",
    "oarlock_storage_free_bytes": "4000000000-1000",
    "oarlock_storage_low_on_space": "0",
    "oarlock_snapshot_failures_total": "0",
    "oarlock_raft_diverged_peers": "0",
    "oarlock_machine_activation_failing": "0",
    "oarlock_machine_held_class_version": "0",
    "oarlock_machine_restricted_tables": "0",
    "oarlock_machine_failing_periodic_commands": "0",
    "oarlock_page_check_overdue_seconds": "0",
    "oarlock_state_damaged": "0",
    "oarlock_state_repair_alarm": "0",
    "oarlock_state_repairing": "0",
    "oarlock_state_repairs_total": "0",
    "oarlock_peer_duplicates": "0",
    'oarlock_shared_limit_used{limit="state_file_bytes"}': "1000",
    'oarlock_shared_limit_capacity{limit="state_file_bytes"}': "100000",
    "oarlock_certificate_expires_timestamp_seconds": "8000000",
}
LEADS = {
    "oarlock_raft_voters": "3",
    "oarlock_raft_failure_tolerance": "1",
    'oarlock_shared_limit_used{limit="leases"}': "79999",
    'oarlock_shared_limit_capacity{limit="leases"}': "100000",
    **{f'oarlock_raft_peer_in_contact{{peer="db-{n}-c0ffee"}}': "1" for n in NUMBERS},
}


def condition(type_: str, reason: str, status: str = "True", kind: str = "RaftCluster", name: str = "db") -> str:
    return (
        f'oarlock_operator_condition{{kind="{kind}",name="{name}",type="{type_}",status="{status}",reason="{reason}"}}'
    )


OPERATOR = {
    condition("Degraded", "AllHealthy", "False"): "1",
    "oarlock_operator_cluster_desired_members": "3",
    "oarlock_operator_reconcile_failures_total": "0",
    "oarlock_operator_cluster_available": "1",
    "oarlock_operator_cluster_seen_timestamp_seconds": "0+30",
    'oarlock_operator_backup_due_timestamp_seconds{schedule="nightly"}': "90000",
}
REPLICA = {"oarlock_operator_leader": "1", "oarlock_operator_ready": "1"}
ACTIVE, STANDBY, NEIGHBOR = 5, 6, 7  # the keys in `Changes` of the operator's replicas, and of another installation
ARCHIVER = {"up": "1", "oarlock_archive_lag_seconds": "5", "oarlock_archive_last_gap_timestamp_seconds": "0"}
ARCHIVER_NUMBER = 8  # the key of the archiver in `Changes`
GONE = "stale"

Changes = Mapping[int | None, Mapping[str, str]]
"""By member, None for the operator: what a series does from `BEGIN` on."""


def gone(*numbers: int) -> dict[int | None, dict[str, str]]:
    """Nobody can scrape these any more."""
    return {n: dict.fromkeys([*MEMBER, *(LEADS if n == LEADER else ())], GONE) for n in numbers}


def _expand(values: str) -> Iterator[str]:
    """Yields the samples of promtool's notation, in which "1+2x3" is 1, 3, 5, 7."""
    for word in values.split():
        if word.startswith("_x"):
            yield from "_" * int(word[2:])
        elif found := re.fullmatch(r"(-?[\d.]+)([-+][\d.]+)?x(\d+)", word):
            yield from (str(float(found[1]) + n * float(found[2] or 0)) for n in range(int(found[3]) + 1))
        else:
            yield word


def _split(series: Mapping[str, str], gap: range) -> Iterator[dict[str, str]]:
    """Ends a series at the start of the gap, and continues it after the gap with a different `instance` label."""
    samples = list(_expand(series["values"]))
    yield {"series": series["series"], "values": " ".join([*samples[: gap.start], GONE])}
    moved = series["series"].replace('instance="10.0.0.', 'instance="10.0.1.')
    yield {"series": moved, "values": " ".join([*"_" * gap.stop, *samples[gap.stop :]])}


@dataclass(frozen=True)
class Scenario:
    changes: Changes = field(default_factory=dict)
    kubernetes: bool = True
    replaced: range | None = None  # The samples that are missing because all Pods get new addresses.

    def series(self) -> list[dict[str, str]]:
        found = []
        for n in NUMBERS:
            own = {**MEMBER, **(LEADS if n == LEADER else {})}
            own.pop(f'oarlock_raft_peer_in_contact{{peer="db-{n}-c0ffee"}}', None)
            found += self._of(own, self.changes.get(n, {}), self.labels(n))
        archiver = self.labels(ARCHIVER_NUMBER) | ({"pod": "db-archiver-5d8f7-24567"} if self.kubernetes else {})
        found += self._of(ARCHIVER, self.changes.get(ARCHIVER_NUMBER, {}), archiver)
        if self.kubernetes:
            about = {"namespace": "shop", "cluster": "db", "job": "oarlock", "instance": "10.0.0.9:8080"}
            found += self._of(OPERATOR, self.changes.get(None, {}), about)
            for n, namespace in ((ACTIVE, "ops"), (STANDBY, "ops"), (NEIGHBOR, "other")):
                own = REPLICA | ({"oarlock_operator_leader": "0"} if n == STANDBY else {})
                target = {"namespace": namespace, "job": "oarlock", "instance": f"10.0.0.{n}:8080"}
                found += self._of(own, self.changes.get(n, {}), target)
        return found if self.replaced is None else [part for one in found for part in _split(one, self.replaced)]

    def labels(self, number: int) -> dict[str, str]:
        """Of a target, as docs/run/monitor.md has it."""
        at = {"job": "db", "instance": f"10.0.0.{number}:2381"}
        return {**at, "job": "oarlock", "namespace": "shop", "pod": f"db-{number}"} if self.kubernetes else at

    @staticmethod
    def _of(before: Mapping[str, str], after: Mapping[str, str], labels: Mapping[str, str]) -> list[dict[str, str]]:
        found = []
        for name in {**before, **after}:
            metric, _, extra = name.rstrip("}").partition("{")
            label_text = ",".join(
                [*([extra] if extra else []), *(f'{label}="{text}"' for label, text in labels.items())]
            )
            values = f"{before[name]}x{END}" if name in before else f"_x{BEGIN - 1}"
            if name in after:
                values = f"{before[name]}x{BEGIN - 1}" if name in before else f"_x{BEGIN - 1}"
                is_expanded = "x" in after[name] or after[name] == GONE
                values += f" {after[name]}" if is_expanded else f" {after[name]}x{END - BEGIN}"
            found.append({"series": f"{metric}{{{label_text}}}", "values": values})
        return found


@dataclass(frozen=True)
class Fired:
    """What Prometheus sends of an alert."""

    alert: Alert
    labels: Mapping[str, str]
    summary: str


def check_scenario(
    directory: pathlib.Path, rules: pathlib.Path, scenario: Scenario, checks: Mapping[float, list[Fired]]
) -> str:
    """Nothing if at each minute after the scenario's begin exactly these fire, else what promtool says."""
    names = {alert.name for alert in ALERTS}
    asked = [
        {
            "alertname": name,
            "eval_time": f"{BEGIN * STEP + minute * 60:.0f}s",
            "exp_alerts": [
                {
                    "exp_labels": {**fired.labels, "severity": fired.alert.severity},
                    "exp_annotations": {
                        "summary": fired.summary,
                        "description": describe(fired.alert.problem),
                        "runbook_url": section(fired.alert),
                    },
                }
                for fired in expected
                if fired.alert.name == name
            ],
        }
        for minute, expected in checks.items()
        for name in sorted(names)
    ]
    return _promtool(directory, rules, scenario, {"alert_rule_test": asked})


def fires_once(directory: pathlib.Path, rules: pathlib.Path, scenario: Scenario, name: str, minute: float) -> str:
    """Returns promtool's complaint unless exactly one alert of this name is firing at that minute."""
    expression = f'count(ALERTS{{alertname="{name}",alertstate="firing"}})'
    test = {
        "expr": expression,
        "eval_time": f"{BEGIN * STEP + minute * 60:.0f}s",
        "exp_samples": [{"labels": "{}", "value": 1}],
    }
    (group,) = yaml.safe_load(rules.read_text())["groups"]
    group["rules"] = [rule for rule in group["rules"] if rule["alert"] == name]  # The other rules only cost time.
    (selected := directory / "selected.yaml").write_text(json.dumps({"groups": [group]}))
    return _promtool(directory, selected, scenario, {"promql_expr_test": [test]})


def ever_fired(directory: pathlib.Path, rules: pathlib.Path, scenario: Scenario) -> str:
    """Nothing if no alert fires from the first sample to the last one, else what promtool says."""
    every = f'max_over_time(ALERTS{{alertstate="firing"}}[{END * STEP}s])'
    asked = [{"expr": every, "eval_time": f"{END * STEP}s", "exp_samples": []}]
    return _promtool(directory, rules, scenario, {"promql_expr_test": asked})


def _promtool(directory: pathlib.Path, rules: pathlib.Path, scenario: Scenario, asked: Mapping[str, object]) -> str:
    test = {"interval": f"{STEP}s", "input_series": scenario.series(), **asked}
    document = {"rule_files": [str(rules)], "evaluation_interval": f"{STEP}s", "tests": [test]}
    file = directory / "alerts_test.yaml"
    file.write_text(json.dumps(document))  # JSON is YAML
    done = subprocess.run(["promtool", "test", "rules", file], capture_output=True, text=True)
    return "" if done.returncode == 0 else done.stdout + done.stderr
