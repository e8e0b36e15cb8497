"""Provides helpers that build the dashboard's queries, panels and rows with the Grafana Foundation SDK.

* Every panel has a unit, a legend, and a description of its normal values and of what to do about abnormal values.
* Every panel takes its data source from the dashboard variable, and never names a data source directly.
* Panel IDs are assigned sequentially, so the generated file is reproducible.
"""

import itertools
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from grafana_foundation_sdk.builders import common as build_common
from grafana_foundation_sdk.builders import dashboard as build
from grafana_foundation_sdk.builders import prometheus, stat, statetimeline, timeseries
from grafana_foundation_sdk.models import common, dashboard
from tools.monitoring.dashboards.promql import EVERY, STEP

SOURCE = dashboard.DataSourceRef(type_val="prometheus", uid="${datasource}")
Colour = Literal["green", "orange", "red"]
Panel = stat.Panel | timeseries.Panel | statetimeline.Panel


@dataclass(frozen=True)
class Query:
    expression: str
    legend: str


def graph(
    title: str, description: str, unit: str, *queries: Query, span: int = 8, stacked: bool = False
) -> timeseries.Panel:
    """Returns a time series panel. Isolated points are shown, because a rare event produces only one point."""
    panel = (
        timeseries.Panel()
        .draw_style(common.GraphDrawStyle.LINE)
        .line_width(1)
        .fill_opacity(40 if stacked else 8)
        .show_points(common.VisibilityMode.AUTO)
        .axis_soft_min(0)
        .legend(
            build_common.VizLegendOptions()
            .display_mode(common.LegendDisplayMode.TABLE)
            .placement(common.LegendPlacement.BOTTOM)
            .show_legend(True)
            .calcs(["lastNotNull", "max"])
        )
        .tooltip(
            build_common.VizTooltipOptions().mode(common.TooltipDisplayMode.MULTI).sort(common.SortOrder.DESCENDING)
        )
    )
    if stacked:
        panel = panel.stacking(build_common.StackingConfig().mode(common.StackingMode.NORMAL))
    return _filled(panel, title, description, unit, queries, size=(span, 8), latest=False)


def number(
    title: str,
    description: str,
    unit: str,
    *queries: Query,
    above: tuple[tuple[float, Colour], ...] = (),
    names: bool = False,
    words: dict[int, tuple[str, str]] | None = None,
    span: int = 3,
) -> stat.Panel:
    """Returns a stat panel with the latest value, which has no color until it reaches a threshold in `above`.

    A missing value is therefore never green. With `names`, the panel shows the legend instead of the value. `words`
    maps values to labels and colors.
    """
    values = len(queries) > 1 or "{{" in queries[0].legend
    mode = common.BigValueTextMode.VALUE_AND_NAME if values else common.BigValueTextMode.VALUE
    panel = (
        stat.Panel()
        .no_value("unknown")
        .mappings([_value_map(words)] if words else [])
        .reduce_options(build_common.ReduceDataOptions().calcs(["lastNotNull"]))
        .graph_mode(common.BigValueGraphMode.NONE)
        .color_mode(common.BigValueColorMode.VALUE)
        .text_mode(common.BigValueTextMode.NAME if names else mode)
        .thresholds(
            build.ThresholdsConfig()
            .mode(dashboard.ThresholdsMode.ABSOLUTE)
            .steps(
                [
                    dashboard.Threshold(value=None, color="text"),
                    *(dashboard.Threshold(value=bound, color=colour) for bound, colour in above),
                ]
            )
        )
    )
    return _filled(panel, title, description, unit, queries, size=(span, 4), latest=True)


def timeline(
    title: str, description: str, query: Query, words: dict[int, tuple[str, str]], span: int = 8
) -> statetimeline.Panel:
    """Returns a state timeline with one bar for each series. `words` maps each value to its label and color."""
    panel = (
        statetimeline.Panel()
        .mappings([_value_map(words)])
        .color_scheme(build.FieldColor().mode(dashboard.FieldColorModeId.FIXED).fixed_color("transparent"))
        .show_value(common.VisibilityMode.NEVER)
        .row_height(0.8)
        .legend(
            build_common.VizLegendOptions()
            .display_mode(common.LegendDisplayMode.LIST)
            .placement(common.LegendPlacement.BOTTOM)
            .show_legend(True)
        )
    )
    return _filled(panel, title, description, "none", (query,), size=(span, 8), latest=False)


def _value_map(words: dict[int, tuple[str, str]]) -> dashboard.ValueMap:
    options = {
        str(value): dashboard.ValueMappingResult(text=word, color=colour, index=n)
        for n, (value, (word, colour)) in enumerate(words.items())
    }
    return dashboard.ValueMap(options=options)


def _filled[P: (stat.Panel, timeseries.Panel, statetimeline.Panel)](
    panel: P, title: str, description: str, unit: str, queries: Sequence[Query], *, size: tuple[int, int], latest: bool
) -> P:
    span, height = size
    panel.title(title).description(description).unit(unit).datasource(SOURCE).height(height).span(span)
    for letter, query in zip("ABCDEFGH", queries):  # noqa: B905 - no panel has eight
        target = prometheus.Dataquery().expr(query.expression).legend_format(query.legend).ref_id(letter)
        if STEP in query.expression:
            panel.interval("1m")  # Each step must contain a scrape.
        if EVERY in query.expression:
            # Grafana's rate window is at least four times the query's minimum step, whatever the data source assumes.
            # It thus has two samples even with one scrape per minute. The panel's interval has no such effect.
            target.interval("30s")
        panel.with_target((target.instant() if latest else target.range()).datasource(SOURCE))
    return panel


def variable(
    name: str, label: str, description: str, query: str, *, regex: str = "", several: bool = False
) -> build.QueryVariable:
    """Returns a variable whose values come from a Prometheus query and are refreshed when the time range changes."""
    made = (
        build.QueryVariable(name)
        .label(label)
        .description(description)
        .datasource(SOURCE)
        .query({"query": query, "refId": name, "qryType": 3 if query.startswith("query_result") else 1})
        .refresh(dashboard.VariableRefresh.ON_TIME_RANGE_CHANGED)
        .sort(dashboard.VariableSort.ALPHABETICAL_ASC)
    )
    if regex:
        made = made.regex(regex)
    if several:
        every = dashboard.VariableOption(text="All", value="$__all", selected=True)
        made = made.multi(True).include_all(True).current(every)
    return made


def source_variable() -> build.DatasourceVariable:
    return build.DatasourceVariable("datasource").label("Data source").type("prometheus")


def assembled(
    title: str, uid: str, description: str, variables: Sequence[object], rows: dict[str, Sequence[Panel]]
) -> dashboard.Dashboard:
    """Returns the dashboard, in which all rows except the first are collapsed."""
    made = (
        build.Dashboard(title)
        .uid(uid)
        .description(description)
        .tags(["oarlock", "raft"])
        .tooltip(dashboard.DashboardCursorSync.CROSSHAIR)
        .time("now-1h", "now")
        .refresh("30s")
        .timezone("browser")
        .variables(list(variables))
    )
    identifiers = itertools.count(1)
    (name, panels), *collapsed = rows.items()
    made.with_row(build.Row(name).id(next(identifiers)))
    for panel in panels:
        made.with_panel(panel.id(next(identifiers)))
    for name, panels in collapsed:
        row = build.Row(name).id(next(identifiers)).collapsed(True)
        for panel in panels:
            row.with_panel(panel.id(next(identifiers)))
        made.with_row(row)
    return made.build()
