/** Defines the tables that show the response of `GET /v1/load`. Its fields are described in wire/load_models.py. */

import { showInvisible, utf8 } from "../../data/bytes.js";
import { nameLink } from "../../data/names.js";
import { shareBar } from "../../data/ranking.js";
import { h } from "../../lib/dom.js";
import { formatBytes, formatNumber, formatShare } from "../../lib/format.js";
import { badge, timestamp } from "../../lib/widgets.js";

/** @import { Item, SortableColumn } from "./sorting.js" */

/**
 * @typedef {object} LoadTable
 * @property {string} title
 * @property {string} hint
 * @property {string} empty
 * @property {SortableColumn[]} columns
 * @property {(load: Record<string, Item[]>) => Item[]} items
 * @property {(item: Item) => unknown} identify Returns a value that distinguishes the item from the others.
 */

const TIME_PARTS = { queue_ms: "Queue", memory_ms: "Memory", raft_ms: "Raft", client_ms: "Client", work_ms: "Work" };
const MIN_PART_SHARE = 0.05;
const IDLE = "There were no requests in this period.";

/**
 * @param {boolean} hasKeys False for a custom state machine, whose requests have neither keys nor prefixes.
 * @returns {LoadTable[]}
 */
export function loadTables(hasKeys) {
  /** @type {<T>(item: T) => T[]} */
  const ifKeys = (item) => (hasKeys ? [item] : []);
  const rates = [
    numberColumn("Requests/s", (item) => item.per_second.requests, formatRate),
    ...ifKeys(minor(numberColumn("Keys/s", (item) => item.per_second.keys, formatRate))),
    minor(numberColumn("In/s", (item) => item.per_second.request_bytes, formatBytes)),
    minor(numberColumn("Out/s", (item) => item.per_second.response_bytes, formatBytes)),
    numberColumn("Errors/s", (item) => item.per_second.errors, formatRate),
    minor(numberColumn("Slow/s", (item) => item.per_second.slow, formatRate)),
  ];
  const memory = numberColumn("Memory", (item) => item.memory_bytes, formatBytes);
  const share = column("Share", "share", (item) => shareBar(item.share));
  const caller = column("Caller", "caller", (item) => nameCell(item.caller));
  const prefix = column("Prefix", "prefix", (item) => prefixCell(item.prefix));

  /** @type {LoadTable} */
  const callers = {
    title: "Callers",
    hint: "A caller is a token, a certificate or an IP address. The share is a rough estimate of its part of the work.",
    empty: IDLE,
    columns: [caller, share, ...rates, minor(memory)],
    items: (load) => load.callers,
    identify: (item) => item.caller,
  };
  /** @type {LoadTable} */
  const prefixes = {
    title: "Prefixes",
    hint: "The load of all callers is divided by the first segment of the key.",
    empty: IDLE,
    columns: [prefix, share, ...rates],
    items: (load) => byFirstSegment(load.prefixes),
    identify: (item) => item.prefix,
  };
  /** @type {LoadTable} */
  const prefixesByCaller = {
    title: "Prefixes by caller",
    hint: "Each caller's load is divided by the first two segments of the key, or by the first if there are too many.",
    empty: IDLE,
    columns: [caller, prefix, share, rates[0], ...rates.slice(1).map(minor)],
    items: (load) => load.prefixes,
    identify: (item) => [item.caller, item.prefix],
  };
  /** @type {LoadTable} */
  const slowRequests = {
    title: "Slow requests",
    hint: "These are the latest requests that took longer than 500 ms. Each member records at most one per second.",
    empty: "No slow requests are recorded.",
    columns: [
      column("Local time", "time_ms", (item) => timestamp(item.time_ms)),
      column("Member", "member"),
      caller,
      { ...column("Request", "method", requestCell), class: "wide" },
      ...ifKeys(numberColumn("Keys", (item) => item.keys, formatNumber)),
      numberColumn(
        "Duration",
        (item) => item.total_ms,
        (ms) => `${formatNumber(ms)} ms`,
      ),
      { title: "Spent on", class: "", value: (item) => timeShares(item)[0]?.title ?? null, cell: timeParts },
    ],
    items: (load) => load.slow_requests,
    identify: (item) => item,
  };
  /** @type {LoadTable} */
  const members = {
    title: "Members",
    hint: "A request is counted by the member that received it.",
    empty: "No member has reported its load.",
    columns: [
      column("Member", "name"),
      ...rates,
      memory,
      minor(numberColumn("Memory budget", (item) => item.memory_limit_bytes, formatBytes)),
    ],
    items: (load) => load.members.filter((item) => item.failure === null),
    identify: (item) => item.id,
  };
  return [callers, ...ifKeys(prefixes), ...ifKeys(prefixesByCaller), slowRequests, members];
}

/**
 * @param {string} title
 * @param {string} field The field by which the column is sorted.
 * @param {SortableColumn["cell"]} [cell]
 * @returns {SortableColumn}
 */
function column(title, field, cell = (item) => item[field]) {
  return { title, class: "", value: (item) => item[field], cell };
}

/**
 * @param {string} title
 * @param {(item: Item) => number} value
 * @param {(value: number) => string} format
 * @returns {SortableColumn}
 */
function numberColumn(title, value, format) {
  return { title, class: "number", value, cell: (item) => format(value(item)) };
}

/**
 * Returns a column of numbers that a phone omits.
 * @param {SortableColumn} numbers
 */
function minor(numbers) {
  return { ...numbers, class: "number minor" };
}

/**
 * Adds up the prefixes of all callers by their first segment, heaviest first.
 * @param {Item[]} items
 */
function byFirstSegment(items) {
  /** @type {Map<string | null, Item>} */
  const sums = new Map();
  for (const item of items) {
    const prefix = item.prefix?.replace(/(?<=[^/]\/).+/s, "") ?? null;
    const sum = sums.get(prefix) ?? { prefix, share: 0, per_second: {} };
    sum.share += item.share;
    for (const [name, rate] of Object.entries(item.per_second))
      sum.per_second[name] = (sum.per_second[name] ?? 0) + rate;
    sums.set(prefix, sum);
  }
  return [...sums.values()].sort((a, b) => b.share - a.share);
}

/** @param {number} rate */
function formatRate(rate) {
  return formatNumber(rate, rate < 1 ? 2 : rate < 10 ? 1 : 0);
}

/** @param {string | null} name */
function nameCell(name) {
  if (!name) return h("span", { class: "muted" }, name === null ? "(other)" : "(none)");
  return h("span", { class: "data-name" }, showInvisible(name));
}

/**
 * A prefix with a backslash gets no link, because the response does not distinguish a byte from the text `\xNN`.
 * @param {string | null} prefix
 */
function prefixCell(prefix) {
  return prefix && !prefix.includes("\\") ? nameLink("keys", "prefix", utf8(prefix)) : nameCell(prefix);
}

/** @param {Item} request */
function requestCell({ method, prefix, failed }) {
  return [h("div", {}, nameCell(method), failed && [" ", badge("bad", "Failed")]), prefix && prefixCell(prefix)];
}

/**
 * Returns the significant parts of a slow request's duration, longest first.
 * @param {Item} request
 */
function timeShares(request) {
  return Object.entries(TIME_PARTS)
    .map(([field, title]) => ({ title, share: request[field] / request.total_ms }))
    .filter(({ share }) => share >= MIN_PART_SHARE)
    .sort((a, b) => b.share - a.share);
}

/** @param {Item} request */
function timeParts(request) {
  return timeShares(request).map(({ title, share }, index) => [
    index > 0 && ", ",
    h(index > 0 ? "span" : "strong", { class: "load-part" }, `${title} ${formatShare(share)}`),
  ]);
}
