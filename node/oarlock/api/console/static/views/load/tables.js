/** Defines the tables that show the response of `GET /v1/load`. Its fields are described in wire/load_models.py. */

import { showInvisible, utf8 } from "../../data/bytes.js";
import { nameLink } from "../../data/names.js";
import { minorColumns, numberColumns, shareBar } from "../../data/ranking.js";
import { h } from "../../lib/dom.js";
import { formatBytes, formatNumber, formatShare } from "../../lib/format.js";
import { badge, timestamp } from "../../lib/widgets.js";

/** @import { Column, Row } from "../../data/live.js" */
/** @typedef {Record<string, any>} Item */

/**
 * @typedef {object} LoadTable
 * @property {string} title
 * @property {string} hint
 * @property {string} empty
 * @property {Column[]} columns
 * @property {(load: Record<string, Item[]>) => Row[]} rows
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
  const rateColumns = [
    ...numberColumns("Requests/s"),
    ...minorColumns(...ifKeys("Keys/s"), "In/s", "Out/s"),
    ...numberColumns("Errors/s"),
    ...minorColumns("Slow/s"),
  ];
  /** @param {Item} item */
  const rateCells = ({ per_second: rates }) => [
    ...[rates.requests, ...ifKeys(rates.keys)].map(formatRate),
    ...[rates.request_bytes, rates.response_bytes].map(formatBytes),
    ...[rates.errors, rates.slow].map(formatRate),
  ];

  /** @type {LoadTable} */
  const callers = {
    title: "Callers",
    hint: "A caller is a token, a certificate or an IP address. The share is a rough estimate of its part of the work.",
    empty: IDLE,
    columns: ["Caller", "Share", ...rateColumns, ...minorColumns("Memory")],
    rows: (load) =>
      load.callers.map((item) => ({
        id: JSON.stringify(item.caller),
        cells: [nameCell(item.caller), shareBar(item.share), ...rateCells(item), formatBytes(item.memory_bytes)],
      })),
  };
  /** @type {LoadTable} */
  const prefixes = {
    title: "Prefixes",
    hint: "Each caller's load is divided by the first two segments of the key.",
    empty: IDLE,
    columns: [
      "Caller",
      "Prefix",
      "Share",
      rateColumns[0],
      ...minorColumns(...rateColumns.slice(1).map(({ title }) => title)),
    ],
    rows: (load) =>
      load.prefixes.map((item) => ({
        id: JSON.stringify([item.caller, item.prefix]),
        cells: [nameCell(item.caller), prefixCell(item.prefix), shareBar(item.share), ...rateCells(item)],
      })),
  };
  /** @type {LoadTable} */
  const slowRequests = {
    title: "Slow requests",
    hint: "These are the latest requests that took longer than 500 ms. Each member records at most one per second.",
    empty: "No slow requests are recorded.",
    columns: [
      "Local time",
      "Member",
      "Caller",
      { title: "Request", class: "wide" },
      ...numberColumns(...ifKeys("Keys"), "Duration"),
      "Spent on",
    ],
    rows: (load) =>
      load.slow_requests.map((item) => ({
        id: JSON.stringify(item),
        cells: [
          timestamp(item.time_ms),
          item.member,
          nameCell(item.caller),
          requestCell(item),
          ...ifKeys(formatNumber(item.keys)),
          `${formatNumber(item.total_ms)} ms`,
          timeParts(item),
        ],
      })),
  };
  /** @type {LoadTable} */
  const members = {
    title: "Members",
    hint: "A request is counted by the member that received it.",
    empty: "No member has reported its load.",
    columns: ["Member", ...rateColumns, ...numberColumns("Memory"), ...minorColumns("Memory budget")],
    rows: (load) =>
      load.members
        .filter((item) => item.failure === null)
        .map((item) => ({
          id: item.id,
          cells: [item.name, ...rateCells(item), ...[item.memory_bytes, item.memory_limit_bytes].map(formatBytes)],
        })),
  };
  return [callers, ...ifKeys(prefixes), slowRequests, members];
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
 * Lists the significant parts of a slow request's duration, longest first.
 * @param {Item} request
 */
function timeParts(request) {
  return Object.entries(TIME_PARTS)
    .map(([field, title]) => ({ title, share: request[field] / request.total_ms }))
    .filter(({ share }) => share >= MIN_PART_SHARE)
    .sort((a, b) => b.share - a.share)
    .map(({ title, share }, index) => [
      index > 0 && ", ",
      h(index > 0 ? "span" : "strong", { class: "load-part" }, `${title} ${formatShare(share)}`),
    ]);
}
