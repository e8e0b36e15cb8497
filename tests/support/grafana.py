"""The checked-in Grafana dashboard, asked of a Prometheus as Grafana would ask it.

Rule of this module: what is asked is what is shipped (the JSON in the chart), with the variables replaced and nothing
else; a query without an answer is a complaint, and there are no exceptions.
"""

import json
import math
import pathlib
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from tests.e2e.prometheus import Prometheus

ROOT = pathlib.Path(__file__).resolve().parents[2]
FILE = ROOT / "charts/oarlock-operator/files/dashboards/oarlock.json"
OPERATOR = "oarlock_operator_"

Screen = dict[str, dict[str, float]]
"""The values on the dashboard, by panel title and legend."""


@dataclass(frozen=True)
class Query:
    panel: str
    expression: str
    legend: str
    instant: bool
    min_step: str = "15s"  # Without a minimum step, Grafana uses the data source's scrape interval, with this default.

    def rate_interval(self, step: int) -> str:
        """Returns `$__rate_interval` as Grafana computes it for a graph with a point every `step` seconds."""
        scrape = int(self.min_step.removesuffix("s"))
        return f"{max(step + scrape, 4 * scrape)}s"

    @property
    def of_operator(self) -> bool:
        """It needs an operator; all others need members alone."""
        return OPERATOR in self.expression

    @property
    def of_machine(self) -> bool:
        """Is true if only the members of a custom state machine export the query's metrics."""
        return "oarlock_machine_" in self.expression

    @property
    def of_archiver(self) -> bool:
        return "oarlock_archive_" in self.expression

    @property
    def metrics(self) -> set[str]:
        return set(re.findall(r"\b(?:oarlock|process)_\w+", self.expression))


def dashboard() -> dict[str, Any]:
    loaded: dict[str, Any] = json.loads(FILE.read_text())
    return loaded


def panels() -> Iterator[dict[str, Any]]:
    """Those that show something: not the rows."""
    return (panel for panel in panels_and_rows() if panel["type"] != "row")


def panels_and_rows() -> list[dict[str, Any]]:
    return [panel for top in dashboard()["panels"] for panel in (top, *top.get("panels", ()))]


def queries() -> list[Query]:
    return [
        Query(panel["title"], target["expr"], target["legendFormat"], target["instant"], target.get("interval", "15s"))
        for panel in panels()
        for target in panel["targets"]
    ]


def first_screen() -> list[Query]:
    """Returns the queries of the panels that are not in a collapsed row."""
    titles = {panel["title"] for panel in dashboard()["panels"] if panel["type"] != "row"}
    return [query for query in queries() if query.panel in titles]


def time_variables(seconds: int, step: int) -> dict[str, str]:
    """Returns Grafana's built-in variables for a time range and the step of its graphs."""
    return {
        "range_s": str(seconds),
        "interval": f"{step}s",
        "interval_ms": f"{step}000",
        "rate_interval": f"{10 * step}s",
    }


def series(
    prometheus: Prometheus, query: Query, values: Mapping[str, str], begin: int, end: int, step: int
) -> dict[str, dict[int, float]]:
    """Returns a query's points by legend and time. Fails if two series have the same legend."""
    expression = replaced(query.expression, {**values, **time_variables(end - begin, step)})
    found = {}
    for row in prometheus.over(expression, end if query.instant else begin + step, end, step):
        legend = query.legend.replace("{{", "{").replace("}}", "}").format_map(row["metric"])
        assert legend not in found, f"the panel {query.panel!r} has several series for {legend}"
        found[legend] = {int(time): float(value) for time, value in row["values"]}
    return found


def read_first_screen(prometheus: Prometheus, values: Mapping[str, str], begin: int, end: int, step: int) -> Screen:
    """Returns each series' value at `end`. For a graph that counts events, it returns the sum of all points."""
    screen: Screen = {}
    for query in first_screen():
        panel = screen.setdefault(query.panel, {})
        for legend, points in series(prometheus, query, values, begin, end, step).items():
            if "$__interval" in query.expression:
                panel[legend] = sum(points.values())
            elif end in points:
                panel[legend] = points[end]
    return screen


def chosen(prometheus: Prometheus, namespace: str, cluster: str, at: float | None = None) -> dict[str, str]:
    """The variables after a person chose these two among what is offered, and left `pod` at All."""
    values = time_variables(300, 1)
    wanted = {"namespace": namespace, "cluster": cluster}
    for variable in dashboard()["templating"]["list"]:
        if variable["type"] != "query":
            continue
        name, query = variable["name"], replaced(variable["query"]["query"], values)
        if asked := re.fullmatch(r"label_values\((.+), (\w+)\)", query):
            offered = prometheus.label_values(asked[1], asked[2])
        else:
            result = prometheus.ask(query.removeprefix("query_result"), by=name, at=at)
            offered = {f'{{{name}="{label}"}} {value}' for label, value in result.items()}
        if pattern := variable.get("regex"):
            offered = {match[1] for value in offered if (match := re.search(pattern.strip("/"), value))}
        if not variable["multi"]:
            assert wanted[name] in offered, f"${name} offers {offered}"
        values[name] = f"({'|'.join(sorted(offered))})" if variable["multi"] else wanted[name]
    return values


def replaced(text: str, values: Mapping[str, str]) -> str:
    """With `$name`, `${name}` and `$__name` filled in. Raises KeyError for a name that nothing gives."""
    return re.sub(r"\$(?:__)?(?:\{(?:__)?(\w+)\}|([a-z_]+))", lambda match: values[match[1] or match[2]], text)


def complaints(
    prometheus: Prometheus, asked: list[Query], values: Mapping[str, str], begin: float, end: float
) -> list[str]:
    """Of the queries that have no number anywhere between `begin` and `end`, or whose legend would be empty."""
    assert asked
    found = []
    for query in asked:
        rows = prometheus.over(replaced(query.expression, values), begin, end)
        if not any(math.isfinite(float(value)) for row in rows for _, value in row["values"]):
            found.append(f"{query.panel}: no data: {query.expression}")
        for label in re.findall(r"\{\{(\w+)\}\}", query.legend):
            if not all(row["metric"].get(label) for row in rows):
                found.append(f"{query.panel}: a series without the legend's label {label}: {query.expression}")
    return found
