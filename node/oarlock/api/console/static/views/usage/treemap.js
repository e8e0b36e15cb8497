/**
 * Draws two levels of entries as nested boxes.
 *
 * The boxes are links only for a pointer. The keyboard and screen readers use the table, which leads to the same pages.
 */

import { showKey } from "../../data/bytes.js";
import { h, replace } from "../../lib/dom.js";
import { formatBytes, formatCount } from "../../lib/format.js";
import { href } from "../../lib/routes.js";
import { squarify } from "./layout.js";
import { omittedBytes, ranked, TOTAL, viewOf } from "./model.js";

/** @import { Box } from "./layout.js" */
/** @import { Entry, Measure } from "./model.js" */

const HUES = [255, 165, 70, 310, 205, 25, 120, 345];
// These sizes are in pixels.
const MIN_AREA = 400;
const MIN_LABEL_WIDTH = 56;
const LINE_HEIGHT = 22;
const GAP = 3;

/**
 * @param {Entry} root
 * @param {() => Measure} currentMeasure
 * @param {AbortSignal} signal
 */
export function treemap(root, currentMeasure, signal) {
  const canvas = h("div", { "aria-hidden": "true" });
  const element = h("figure", { class: "usage-map", "aria-label": "Treemap of the table below" }, canvas);

  function draw() {
    const measure = currentMeasure();
    const placed = place(root, measure, element.clientWidth + GAP, element.clientHeight + GAP);
    const groups = placed.map(({ entry, box }) => group(entry, root, measure, shrink(box, GAP)));
    replace(canvas, measure.of(root) > 0 ? groups : h("p", { class: "empty" }, `${measure.title}: none.`));
  }

  const observer = new ResizeObserver(draw);
  observer.observe(element);
  signal.addEventListener("abort", () => observer.disconnect());
  return { element, draw };
}

/**
 * Returns the children of `parent` with their boxes. The children that would be too small to click share one box.
 * @param {Entry} parent
 * @param {Measure} measure
 * @param {number} width
 * @param {number} height
 */
function place(parent, measure, width, height) {
  const minimum = (measure.of(parent) * MIN_AREA) / (width * height);
  const entries = ranked(parent.children, measure, minimum).filter((entry) => measure.of(entry) > 0);
  entries.sort((a, b) => measure.of(b) - measure.of(a)); // A large sum at the end would squeeze the boxes before it.
  return squarify(entries.map(measure.of), width, height).map((box, index) => ({ entry: entries[index], box }));
}

/**
 * Draws an entry of the first level. If there is enough space, it has a heading above its children.
 * @param {Entry} entry
 * @param {Entry} root
 * @param {Measure} measure
 * @param {Box} box
 */
function group(entry, root, measure, box) {
  const { width, height } = box;
  const hasSpace = width >= 2 * MIN_LABEL_WIDTH && height >= 3 * LINE_HEIGHT;
  const placed = hasSpace ? place(entry, measure, width + 1, height - LINE_HEIGHT) : [];
  const children = placed.some((child) => child.entry.kind !== "other") ? placed : [];
  const own = tile(entry, root, measure, { left: 0, top: 0, width, height: children.length ? LINE_HEIGHT : height });
  own.classList.toggle("usage-heading", children.length > 0);
  const tiles = children.map((child) =>
    tile(child.entry, entry, measure, shrink({ ...child.box, top: child.box.top + LINE_HEIGHT + 1 }, 1), entry),
  );
  const hue = HUES[entry.kind === "prefix" ? root.children.indexOf(entry) % HUES.length : 0];
  const style = { ...position(box), "--hue": String(hue), "--chroma": entry.kind === "other" ? "0" : "0.06" };
  return h("div", { class: "usage-group", style }, own, tiles);
}

/**
 * Draws one box, which is labeled with the part of the name below its parent.
 * @param {Entry} entry
 * @param {Entry} parent
 * @param {Measure} measure
 * @param {Box} box
 * @param {Entry} [fallback] The target of the link if the entry has no page of its own.
 */
function tile(entry, parent, measure, box, fallback) {
  const isOther = entry.kind === "other";
  const target = isOther ? fallback : entry;
  const address = target && href(viewOf(target), { [target.kind]: showKey(target.name) });
  const name = isOther ? "(other)" : showKey(entry.name.subarray(omittedBytes(entry, parent)));
  const sizes = `${formatBytes(entry.liveBytes)} live, ${formatBytes(entry.historyBytes)} of history`;
  const title = `${isOther ? "Smaller entries" : showKey(entry.name)}\n${formatCount(entry.keys, "key")}, ${sizes}`;
  const history = { height: `${(100 * entry.historyBytes) / TOTAL.of(entry)}%` };
  const hasName = box.width >= MIN_LABEL_WIDTH && box.height >= LINE_HEIGHT;
  return h(
    "a",
    { class: "usage-tile", href: address, title, tabindex: -1, style: position(box) },
    measure === TOTAL && h("span", { class: "usage-history", style: history }),
    hasName && h("span", { class: `usage-name usage-${entry.kind}` }, h("bdi", { dir: "ltr" }, name)),
    hasName && h("span", { class: "usage-amount" }, measure.format(measure.of(entry))),
  );
}

/**
 * Aligns a box with whole pixels, and leaves a gap to its right and below it.
 * @param {Box} box
 * @param {number} gap
 */
function shrink(box, gap) {
  const [left, top, right, bottom] = [box.left, box.top, box.left + box.width, box.top + box.height].map(Math.round);
  return { left, top, width: Math.max(0, right - left - gap), height: Math.max(0, bottom - top - gap) };
}

/** @param {Box} box */
function position({ left, top, width, height }) {
  return { left: `${left}px`, top: `${top}px`, width: `${width}px`, height: `${height}px` };
}
