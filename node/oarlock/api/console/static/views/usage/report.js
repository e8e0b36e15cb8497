/** Shows the result of a scan: the totals, the treemap, its table, and the largest keys. */

import { showKey } from "../../data/bytes.js";
import { nameLink } from "../../data/names.js";
import { choiceButtons, minorColumns, numberColumns, rankedTable, shareBar } from "../../data/ranking.js";
import { h } from "../../lib/dom.js";
import { formatBytes, formatNumber } from "../../lib/format.js";
import { badge } from "../../lib/widgets.js";
import { MEASURES, omittedBytes, ranked, TOTAL, viewOf } from "./model.js";
import { treemap } from "./treemap.js";

/** @import { Entry, Measure } from "./model.js" */

const AMOUNTS = ["Total size", "Live", "History", "Keys", "Changes"];
const COLUMNS = ["Name", "Share", ...numberColumns(AMOUNTS[0]), ...minorColumns(...AMOUNTS.slice(1))];
const EMPTY = "There are no keys and no history with this prefix.";

let measure = TOTAL; // The user's choice also applies to the next prefix.

/**
 * @param {import("./scans.js").Scan} scan
 * @param {AbortSignal} signal
 */
export function report({ root, largestKeys }, signal) {
  if (root.changes === 0) return h("p", { class: "empty" }, EMPTY);
  const map = treemap(root, () => measure, signal);
  const [entries, keys] = ["Sizes", "Largest keys"].map((label) => rankedTable(label, COLUMNS, EMPTY));
  const legend = h("span", { class: "hint usage-legend" }, h("span", { class: "usage-history" }), "History");

  /** @param {Measure} chosen */
  function show(chosen) {
    measure = chosen;
    legend.hidden = measure !== TOTAL;
    entries.show(ranked(root.children, measure).map((entry) => row(entry, root, measure)));
    map.draw();
  }

  show(measure);
  keys.show(largestKeys.map((entry) => row(entry, root, TOTAL)));
  const totals = amounts(root).map((text, index) => h("div", {}, h("dt", {}, AMOUNTS[index]), h("dd", {}, text)));
  return [
    h("dl", { class: "usage-totals" }, totals),
    h("div", { class: "toolbar" }, choiceButtons("Compare by", MEASURES, measure, show), legend),
    map.element,
    entries.element,
    root.children.some((entry) => entry.kind === "prefix") && [h("h2", {}, "Largest keys"), keys.element],
  ];
}

/**
 * @param {Entry} entry
 * @param {Entry} root
 * @param {Measure} by
 * @returns {import("../../data/live.js").Row}
 */
function row(entry, root, by) {
  const name =
    entry.kind === "other"
      ? h("span", { class: "muted" }, "(other)")
      : nameLink(viewOf(entry), entry.kind, entry.name, omittedBytes(entry, root));
  const deleted = entry.keys === 0 && [" ", badge("neutral", "Deleted")];
  const share = shareBar(by.of(entry) / (by.of(root) || 1));
  return { id: `${entry.kind} ${showKey(entry.name)}`, cells: [[name, deleted], share, ...amounts(entry)] };
}

/** @param {Entry} entry */
function amounts(entry) {
  const sizes = [TOTAL.of(entry), entry.liveBytes, entry.historyBytes].map(formatBytes);
  return [...sizes, formatNumber(entry.keys), formatNumber(entry.changes)];
}
