"""Renders a bar chart as SVG, with one element on each line so that diffs are readable."""

from __future__ import annotations

from html import escape

from benchmarks.report.table import Plot

COLOURS = ("#2f6fde", "#e0892b", "#8a8f98", "#3a9d6b")
WIDTH, LABEL, VALUE = 800, 245, 60  # the widths of the image, the group labels and the values after the bars
BAR, GAP, TOP = 16, 14, 64
STYLE = (
    "text{font:13px sans-serif;fill:#222}.title{font-size:15px;font-weight:bold}"
    "@media(prefers-color-scheme:dark){text{fill:#ddd}}"
)


def svg(plot: Plot) -> str:
    names = list(dict.fromkeys(name for bars in plot.groups.values() for name in bars))
    colours = dict(zip(names, COLOURS, strict=False))
    most = max((figure for bars in plot.groups.values() for figure in bars.values()), default=0) or 1
    parts, y = [_text(0, 18, plot.title, "title")], TOP
    for number, name in enumerate(names):
        parts += [_bar(LABEL + number * 130, 32, 12, colours[name]), _text(LABEL + 18 + number * 130, 43, name)]
    for group, bars in plot.groups.items():
        parts.append(_text(0, y + len(bars) * BAR / 2 + 4, group))
        for name, figure in bars.items():
            length = figure / most * (WIDTH - LABEL - VALUE)
            parts.append(_bar(LABEL, y, length, colours[name]))
            parts.append(_text(LABEL + length + 6, y + 12, f"{figure:,.{plot.digits}f}"))
            y += BAR
        y += GAP
    head = f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{y}" viewBox="0 0 {WIDTH} {y}">'
    return "\n".join([head, f"<style>{STYLE}</style>", *parts, "</svg>\n"])


def _bar(x: float, y: float, length: float, colour: str) -> str:
    return f'<rect x="{x:.0f}" y="{y:.0f}" width="{max(length, 1):.1f}" height="{BAR - 3}" fill="{colour}"/>'


def _text(x: float, y: float, text: str, kind: str = "") -> str:
    kind = f' class="{kind}"' if kind else ""
    return f'<text x="{x:.0f}" y="{y:.0f}"{kind}>{escape(text)}</text>'
