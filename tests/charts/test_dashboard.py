"""The dashboard as a file: what Grafana needs is there, and it names each metric that exists and no other."""

import collections
import dataclasses
import itertools
import json
import re
from pathlib import Path

import pytest
import yaml
from examples.seats import Seats
from grafana_foundation_sdk.cog.encoder import JSONEncoder
from grafana_foundation_sdk.models import dashboard as model
from grafana_foundation_sdk.models import units
from tests.charts.rendering import OPERATOR, manifests
from tests.support import grafana
from tests.support.in_process_member import running_member
from tools.monitoring.dashboards.archive import ARCHIVER
from tools.monitoring.dashboards.oarlock import LEFT_OUT

from oarlock.archive.metrics import ARCHIVER_METRICS
from oarlock.typed import TypedMachine
from oarlock_operator.metrics import Metrics

ROOT = Path(__file__).resolve().parents[2]
SERIES = {"counter": ("_total",), "gauge": ("",), "histogram": ("_bucket", "_sum", "_count")}
QUERIES = grafana.queries()
FIRST_SCREEN = grafana.first_screen()
PANELS = list(grafana.panels())


def test_dashboard_round_trips_through_the_grafana_model() -> None:
    """Read into them and written again it is the same: no field that they do not have, none of another type."""
    read = model.Dashboard.from_json(grafana.dashboard())
    assert json.loads(json.dumps(read, cls=JSONEncoder)) == grafana.dashboard()
    assert re.fullmatch(r"[a-z0-9-]{1,40}", grafana.dashboard()["uid"])


def test_identifiers_and_titles_are_unique() -> None:
    identifiers = collections.Counter(panel["id"] for panel in grafana.panels_and_rows())  # rows have one too
    titles = collections.Counter(panel["title"] for panel in PANELS)
    for found in (identifiers, titles):
        assert found.most_common(1)[0][1] == 1, found.most_common(2)


def test_first_screen_has_about_ten_panels_and_the_other_rows_are_collapsed() -> None:
    visible = [panel for panel in grafana.dashboard()["panels"] if panel["type"] != "row"]
    first, *others = (panel for panel in grafana.dashboard()["panels"] if panel["type"] == "row")
    assert 8 <= len(visible) <= 12
    assert max(panel["gridPos"]["y"] + panel["gridPos"]["h"] for panel in visible) <= 16
    assert not first["collapsed"]
    assert all(row["collapsed"] and row["panels"] for row in others)


def test_no_stat_panel_shows_an_old_value_or_is_green_without_data() -> None:
    stats = {panel["title"]: panel for panel in PANELS if panel["type"] == "stat"}
    for panel in stats.values():
        assert all(target["instant"] and not target["range"] for target in panel["targets"])
        assert panel["fieldConfig"]["defaults"]["thresholds"]["steps"][0]["color"] == "text"
    lost = stats["Quorum"]["fieldConfig"]["defaults"]["mappings"][0]["options"]["0"]
    assert (lost["text"], lost["color"]) == ("no quorum", "red")


def test_no_panel_covers_another_or_leaves_the_grid() -> None:
    positions = [panel["gridPos"] for panel in grafana.panels_and_rows()]
    assert all(p["x"] >= 0 and p["x"] + p["w"] <= 24 for p in positions)
    for a, b in itertools.combinations(positions, 2):
        apart = a["x"] + a["w"] <= b["x"] or b["x"] + b["w"] <= a["x"]
        assert apart or a["y"] + a["h"] <= b["y"] or b["y"] + b["h"] <= a["y"], (a, b)


@pytest.mark.parametrize("panel", PANELS, ids=lambda panel: panel["title"])
def test_panel_has_a_unit_legend_description_and_data_source(panel: dict) -> None:
    """A unit that Grafana knows, a legend, and a description with what is normal; the data source is the variable's."""
    known = {value for name, value in vars(units).items() if isinstance(value, str) and not name.startswith("_")}
    assert panel["fieldConfig"]["defaults"]["unit"] in known
    assert "Normal: " in panel["description"]
    assert len(panel["description"]) > 60
    for source in (panel["datasource"], *(target["datasource"] for target in panel["targets"])):
        assert source == {"type": "prometheus", "uid": "${datasource}"}
    assert all(target["legendFormat"] for target in panel["targets"])


@pytest.mark.parametrize("query", QUERIES, ids=lambda query: query.panel)
def test_queries_select_only_the_chosen_cluster(query: grafana.Query) -> None:
    for metric, selected in re.findall(r"\b((?:oarlock|process)_\w+)(?:\{([^}]*)\})?", query.expression):
        members = 'pod=~"$cluster-[0-9]+"' if query in FIRST_SCREEN else 'pod=~"$pod"'
        members = 'pod=~"$cluster-archiver-[^aeiou]+"' if query.of_archiver else members
        wanted = 'raft_cluster="$cluster"' if metric.startswith(grafana.OPERATOR) else members
        is_global = metric in ("oarlock_operator_clusters", "oarlock_operator_log_lines_dropped_total")  # of no cluster
        assert is_global or ('namespace="$namespace"' in selected and wanted in selected), query


def test_archive_row_excludes_the_archiver_of_a_cluster_with_a_similar_name() -> None:
    selector = grafana.replaced(ARCHIVER, {"namespace": "shop", "cluster": "mail"})
    pattern = selector.partition("pod=~")[2].strip('"')
    for suffix in ("1", "5d9c7b8f64-x2k4p", "5d9c7b8fx2k4p"):  # Kubernetes truncates the last one for a long name.
        assert re.fullmatch(pattern, f"mail-archiver-{suffix}")
        assert not re.fullmatch(pattern, f"mail-archiver-archiver-{suffix}")


async def test_every_metric_is_on_a_panel_or_left_out_on_purpose(tmp_path: Path) -> None:
    async with running_member(tmp_path, machine=TypedMachine(Seats)) as member:
        text = (await member.ops.get("/metrics")).text
    families = dict(re.findall(r"^# TYPE (\S+) (\S+)$", text, re.M))
    for family in Metrics().registry.collect():
        families[f"{family.name}_total" if family.type == "counter" else family.name] = family.type
    families |= {metric.name: metric.type for metric in ARCHIVER_METRICS}
    exist = {name.removesuffix("_total"): SERIES[kind] for name, kind in families.items()}
    series = {name + ending for name, endings in exist.items() for ending in endings}
    assert len(exist) > 60

    shown = set().union(*(query.metrics for query in QUERIES))
    assert shown - series == set(), "panels name metrics that do not exist"
    on_panels = {name for name, endings in exist.items() if any(name + ending in shown for ending in endings)}
    assert exist.keys() - on_panels == LEFT_OUT.keys(), "metrics on no panel, against those left out with a reason"


def test_manifest_contains_the_dashboard_and_fits_the_kubectl_apply_limit() -> None:
    text = (ROOT / "manifests/grafana-dashboard.yaml").read_text()
    made = yaml.safe_load(text)
    assert (made["kind"], made["metadata"]["labels"]) == ("ConfigMap", {"grafana_dashboard": "1"})
    assert json.loads(made["data"]["oarlock.json"]) == grafana.dashboard()
    assert len(json.dumps(made)) < 250 * 1024, "kubectl apply keeps it whole in an annotation of 256 KiB at most"


def test_operator_service_monitor_honors_the_namespace_label_of_its_series() -> None:
    """Else Prometheus overwrites it with the operator's own, and the operator's row is empty."""
    monitor = manifests(OPERATOR, metrics__serviceMonitor="Always")["ServiceMonitor/op-oarlock-operator"]
    assert [endpoint["honorLabels"] for endpoint in monitor["spec"]["endpoints"]] == [True]


def test_config_map_of_the_chart_contains_the_dashboard() -> None:
    made = manifests(OPERATOR)["ConfigMap/op-oarlock-operator-dashboard"]
    assert made["metadata"]["labels"]["grafana_dashboard"] == "1"
    assert json.loads(made["data"]["oarlock.json"]) == grafana.dashboard()


def test_metric_names_are_extracted_from_a_query_expression() -> None:
    """The extraction sees every metric of an expression, and nothing else in it."""
    query = dataclasses.replace(
        QUERIES[0], expression='sum by (le) (rate(oarlock_a_bucket{pod=~"$pod"}[5m])) / process_b'
    )
    assert query.metrics == {"oarlock_a_bucket", "process_b"}
