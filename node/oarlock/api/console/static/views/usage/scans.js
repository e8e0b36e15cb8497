/** Runs scans, and keeps their results until a reload or sign-in, because a scan of a large store takes minutes. */

import { showKey, startsWith } from "../../data/bytes.js";
import { getWithProgress, serverTime } from "../../lib/api.js";
import { onTokenChange } from "../../lib/session.js";
import { expandDominantChild, parseEntry } from "./model.js";

/** @import { Bytes } from "../../data/bytes.js" */
/** @import { Entry } from "./model.js" */
/** @typedef {{root: Entry, largestKeys: Entry[], revision: number, timeMs: number}} Scan */

const DEPTH = 3; // The treemap has two levels, and `expandDominantChild` can remove one.
const ENTRIES_PER_LEVEL = 200;
const TIMEOUT_SECONDS = 60; // A busy member sends no progress while the scan waits for memory.
const MAX_KEPT_SCANS = 50;

/** @type {Map<string, Scan>} The most recently used result is last. */
const kept = new Map();
onTokenChange(() => kept.clear());

/** @param {Bytes} prefix */
export function keptScan(prefix) {
  const found = kept.get(showKey(prefix));
  if (found) keep(found);
  return found;
}

/** @param {Bytes} prefix */
export function isWithinKeptScan(prefix) {
  return [...kept.values()].some(({ root }) => startsWith(prefix, root.name));
}

/**
 * Scans a prefix. The result replaces all earlier results within that prefix.
 * @param {Bytes} prefix
 * @param {AbortSignal} signal
 * @param {(changes: number) => void} onProgress
 * @returns {Promise<Scan>}
 */
export async function runScan(prefix, signal, onProgress) {
  const json = await getWithProgress("v1/usage", {
    query: { prefix, depth: DEPTH, limit: ENTRIES_PER_LEVEL },
    signal,
    timeoutSeconds: TIMEOUT_SECONDS,
    isResult: (message) => "children" in message,
    onProgress: (message) => onProgress(message.scanned),
  });
  const root = expandDominantChild(parseEntry(json));
  const scan = { root, largestKeys: json.largest_keys.map(parseEntry), revision: json.revision, timeMs: serverTime() };
  for (const [id, earlier] of kept) if (startsWith(earlier.root.name, prefix)) kept.delete(id);
  keep(scan);
  return scan;
}

/** @param {Scan} scan */
function keep(scan) {
  const id = showKey(scan.root.name);
  kept.delete(id);
  kept.set(id, scan);
  for (const oldest of [...kept.keys()].slice(0, -MAX_KEPT_SCANS)) kept.delete(oldest);
}
