/** Converts the response of `GET /v1/usage` into the entries that the treemap and the tables show. */

import { bytesIn } from "../../data/bytes.js";
import { SLASH } from "../../data/path.js";
import { formatBytes, formatCount } from "../../lib/format.js";

/** @import { Bytes } from "../../data/bytes.js" */

/**
 * @typedef {object} Entry
 * @property {"prefix" | "key" | "other"} kind An entry of the kind `other` is the sum of several small entries.
 * @property {Bytes} name The complete key or prefix. It is empty for the kind `other`.
 * @property {number} keys
 * @property {number} liveBytes
 * @property {number} historyBytes
 * @property {number} changes
 * @property {Entry[]} children If there are children, they add up to the entry.
 */

/**
 * A quantity by which entries are compared.
 * @typedef {object} Measure
 * @property {string} title
 * @property {(entry: Entry) => number} of
 * @property {(amount: number) => string} format
 */

const DOMINANT_SHARE = 0.99;
const LARGE_PART_SHARE = 0.01;
const MAX_UNNAMED_SHARE = 0.1;

/** @type {Measure} */
export const TOTAL = { title: "Total size", of: (entry) => entry.liveBytes + entry.historyBytes, format: formatBytes };
/** @type {Measure[]} */
export const MEASURES = [
  TOTAL,
  { title: "Live", of: (entry) => entry.liveBytes, format: formatBytes },
  { title: "History", of: (entry) => entry.historyBytes, format: formatBytes },
  { title: "Keys", of: (entry) => entry.keys, format: (count) => formatCount(count, "key") },
];

/**
 * @param {Record<string, any>} json
 * @returns {Entry}
 */
export function parseEntry(json) {
  const [key, prefix] = [bytesIn(json, "key"), bytesIn(json, "prefix")];
  return {
    kind: key ? "key" : prefix ? "prefix" : "other",
    name: key ?? prefix ?? new Uint8Array(),
    keys: json.keys,
    liveBytes: json.live_bytes,
    historyBytes: json.history_bytes,
    changes: json.changes,
    children: [...(json.children ?? []), json.other].filter(Boolean).map(parseEntry),
  };
}

/**
 * Replaces a child that holds almost everything, such as Kubernetes' `/registry/`, with its own children. A child that
 * consists of many small parts stays, because its name would disappear in the entry `other`.
 * @param {Entry} root
 * @returns {Entry}
 */
export function expandDominantChild(root) {
  const dominant = root.children.find((child) => TOTAL.of(child) >= DOMINANT_SHARE * TOTAL.of(root));
  if (!dominant || !MEASURES.every((measure) => consistsOfLargeParts(dominant, measure))) return root;
  return { ...root, children: root.children.flatMap((child) => (child === dominant ? child.children : child)) };
}

/**
 * @param {Entry} entry
 * @param {Measure} measure
 */
function consistsOfLargeParts(entry, measure) {
  const whole = measure.of(entry);
  const small = ranked(entry.children, measure, LARGE_PART_SHARE * whole).find(({ kind }) => kind === "other");
  return entry.children.length > 0 && (!small || measure.of(small) <= MAX_UNNAMED_SHARE * whole);
}

/**
 * Sorts entries, largest first. Those below `minimum` and those of the kind `other` are added up in one last entry.
 * @param {Entry[]} entries
 * @param {Measure} measure
 * @param {number} [minimum]
 */
export function ranked(entries, measure, minimum = 0) {
  /** @param {Entry} entry */
  const isListed = (entry) => entry.kind !== "other" && measure.of(entry) >= minimum;
  const listed = entries.filter(isListed).sort((a, b) => measure.of(b) - measure.of(a));
  const rest = entries.filter((entry) => !isListed(entry));
  return rest.length > 0 ? [...listed, sumOf(rest)] : listed;
}

/**
 * @param {Entry[]} entries
 * @returns {Entry}
 */
function sumOf(entries) {
  /** @param {"keys" | "liveBytes" | "historyBytes" | "changes"} field */
  const sum = (field) => entries.reduce((total, entry) => total + entry[field], 0);
  const sizes = { liveBytes: sum("liveBytes"), historyBytes: sum("historyBytes") };
  return { kind: "other", name: new Uint8Array(), keys: sum("keys"), changes: sum("changes"), ...sizes, children: [] };
}

/**
 * Returns the number of leading bytes that the entry's label omits, because they are complete segments of its parent.
 * @param {Entry} entry
 * @param {Entry} parent
 */
export function omittedBytes(entry, parent) {
  const length = parent.name.lastIndexOf(SLASH) + 1;
  return entry.name.length > length ? length : 0;
}

/**
 * Returns the view that an entry's link opens.
 * @param {Entry} entry
 */
export function viewOf(entry) {
  return entry.kind === "key" ? "keys" : "usage";
}
