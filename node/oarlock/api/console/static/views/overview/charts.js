/** Draws the small charts of the last 15 minutes. A missing measurement is a gap, and is never drawn as zero. */

import { h, svg, update } from "../../lib/dom.js";
import { formatDuration, formatNumber, formatTime } from "../../lib/format.js";
import { UNKNOWN } from "./model.js";

/** @import { Overview, Sample } from "./model.js" */
/** @typedef {{field: Exclude<keyof Sample, "time_ms" | "leaderless">, label: string}} Series */
/** @typedef {{title: string, unit: string, series: Series[]}} Chart */

const MIN_WINDOW_MS = 30_000;
const GAP_MS = 12_000; // The history has one sample for every five seconds, and can skip one.
const DETAIL_MS = 2_500; // Within this time of a detailed sample, the history adds nothing.
const WIDTH = 600;
const HEIGHT = 60;

/** @type {Chart[]} */
const CHARTS = [
  { title: "Write rate", unit: "/s", series: [{ field: "writes_per_second", label: "" }] },
  { title: "Commit latency", unit: " ms", series: [{ field: "commit_latency_ms", label: "" }] },
  {
    title: "Lag in entries",
    unit: "",
    series: [
      { field: "commit_lag", label: "commit " },
      { field: "apply_lag", label: "apply " },
    ],
  },
];

export function charts() {
  const period = h("span", { class: "hint" });
  const figures = h("div", { class: "overview-charts" });
  const missing = h("p", { class: "hint" }, "The measurements of an unreachable member may be missing.");
  const axis = h("div", { class: "hint overview-axis" });
  const element = h(
    "section",
    { class: "card" },
    h("div", { class: "toolbar" }, h("h2", {}, "Load"), period),
    figures,
    axis,
    missing,
  );
  /** @param {Overview} overview */
  function show(overview) {
    const samples = withHistory(overview);
    const endMs = overview.time_ms;
    missing.hidden = overview.members.every((member) => member.reachable);
    // The samples begin when the members start, so the time axis grows until it has its full length.
    const windowMs = Math.max(MIN_WINDOW_MS, endMs - (samples[0]?.time_ms ?? endMs));
    const step = windowMs < 120_000 ? 10 : 60;
    const legend = samples.some((sample) => sample.leaderless) && h("span", { class: "overview-legend" }, "No leader");
    update(period, legend, `Last ${formatDuration(Math.round(windowMs / 1000 / step) * step)}`);
    update(
      axis,
      [1, 0.5, 0].map((share) => h("span", {}, formatTime(endMs - share * windowMs))),
    );
    update(
      figures,
      CHARTS.map((chart) => figure(chart, samples, (timeMs) => WIDTH * (1 - (endMs - timeMs) / windowMs))),
    );
  }
  return { element, show };
}

/**
 * Returns the detailed samples, which exist only for the times when somebody viewed the overview. The members' history
 * fills the other times.
 * @param {Overview} overview
 */
function withHistory({ samples, history = [] }) {
  // The first sample after a pause has no rates, and would interrupt the lines.
  const detailed = samples.filter(
    (sample, index) => index > 0 && sample.time_ms - samples[index - 1].time_ms <= 2 * DETAIL_MS,
  );
  const others = history.filter(({ time_ms }) => detailed.every((one) => Math.abs(one.time_ms - time_ms) > DETAIL_MS));
  const all = [...others, ...detailed].sort((a, b) => a.time_ms - b.time_ms);
  return all.length > 0 ? all : samples;
}

/**
 * @param {Chart} chart
 * @param {Sample[]} samples
 * @param {(timeMs: number) => number} x
 */
function figure({ title, unit, series }, samples, x) {
  const top = axisTop(Math.max(0, ...series.flatMap(({ field }) => samples.map((sample) => sample[field] ?? 0))));
  /** @param {number | null | undefined} value */
  const format = (value) => (typeof value === "number" ? formatNumber(value, value < 100 ? 1 : 0) + unit : UNKNOWN);
  const values = series.map(({ field, label }, index) =>
    h("span", { class: `overview-series-${index}` }, label, h("strong", {}, format(samples.at(-1)?.[field]))),
  );
  const lines = series.map(({ field }, index) =>
    svg("path", { class: `overview-series-${index}`, d: path(samples, field, x, top) }),
  );
  const shade = svg("path", { class: "overview-leaderless", d: leaderlessAreas(samples, x) });
  return h(
    "figure",
    {},
    h("figcaption", {}, h("span", {}, title), values),
    h("span", { class: "hint", "aria-hidden": "true" }, formatNumber(top) + unit),
    svg(
      "svg",
      { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", "aria-hidden": "true" },
      samples.some((one) => one.leaderless) && shade,
      lines,
    ),
  );
}

/**
 * Returns the smallest of 10, 20, 50, 100 and so on that is at least `value`. A lag of one entry is not a spike.
 * @param {number} value
 */
function axisTop(value) {
  const power = 10 ** Math.floor(Math.log10(Math.max(value, 10)));
  return power * ([1, 2, 5].find((step) => step * power >= value) ?? 10);
}

/**
 * @param {Sample[]} samples
 * @param {Series["field"]} field
 * @param {(timeMs: number) => number} x
 * @param {number} top
 */
function path(samples, field, x, top) {
  const commands = samples.map((sample, index) => {
    const value = sample[field];
    if (value === null) return "";
    const previous = samples[index - 1];
    const point = `${x(sample.time_ms).toFixed(1)} ${(HEIGHT * (1 - value / top)).toFixed(1)}`;
    const continues = previous && previous[field] !== null && sample.time_ms - previous.time_ms <= GAP_MS;
    return continues ? `L${point}` : `M${point}h0`; // With round line caps, `h0` shows a single point as a dot.
  });
  return commands.join("");
}

/**
 * Returns a path with one rectangle for each sample without a leader, which reaches halfway to the adjacent samples.
 * @param {Sample[]} samples
 * @param {(timeMs: number) => number} x
 */
function leaderlessAreas(samples, x) {
  const areas = samples.map(({ leaderless, time_ms }, index) => {
    const [left, right] = [index - 1, index + 1].map((adjacent) => {
      const distanceMs = (samples[adjacent]?.time_ms ?? time_ms) - time_ms;
      return x(time_ms + (Math.abs(distanceMs) <= GAP_MS ? distanceMs / 2 : 0)).toFixed(1);
    });
    return leaderless ? `M${left} 0H${right}V${HEIGHT}H${left}Z` : "";
  });
  return areas.join("");
}
