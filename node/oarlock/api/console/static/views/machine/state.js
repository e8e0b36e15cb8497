/** Shows the tables, the values and the pending timers to administrators. */

import { showInvisible } from "../../data/bytes.js";
import { replaceInvisible } from "../../data/invisible.js";
import { fieldsOf, indentJson, itemsOf } from "../../data/json_text.js";
import { keepUpdated, pagedTable } from "../../data/live.js";
import { getJson, requestText } from "../../lib/api.js";
import { h, replace } from "../../lib/dom.js";
import { formatBytes, formatCount, formatDuration } from "../../lib/format.js";
import { successiveSignals } from "../../lib/timing.js";
import { badge } from "../../lib/widgets.js";

/** @import { Row, TablePage } from "../../data/live.js" */
/** @import { Page } from "../../data/pages.js" */
/** @typedef {{name: string, kind: "table" | "value"}} Table */

export const PAGE_SIZE = 25;
const LINE_CHARACTERS = 200;

/** @param {Page} page */
export function tablesCard({ params, signal }) {
  const choices = h("div", { class: "data-choices" });
  const content = h("div", { class: "stack" });
  const nextSignal = successiveSignals(signal);

  /** @param {Table} table */
  function select(table) {
    for (const button of choices.children) button.ariaPressed = String(button.textContent === table.name);
    const rows = h("div");
    const input = h("input", { class: "mono", "aria-label": "First key", placeholder: "First key, as JSON" });
    /** @param {Event} [event] */
    function show(event) {
      event?.preventDefault();
      replace(rows, rowsTable(table, input.value.trim() || undefined, nextSignal()));
    }
    const form = h("form", { class: "data-search", onsubmit: show }, input, h("button", {}, "Go"));
    replace(search, table.kind === "table" && form);
    replace(content, rows);
    show();
  }

  const loaded = new AbortController();
  const loading = keepUpdated(AbortSignal.any([signal, loaded.signal]), async (running) => {
    /** @type {{tables: Table[]}} */
    const { tables } = await getJson("v1/tables", { signal: running });
    loaded.abort();
    replace(
      choices,
      tables.map((table) => h("button", { type: "button", onclick: () => select(table) }, table.name)),
    );
    if (tables.length > 0) select(tables.find(({ name }) => name === params.get("table")) ?? tables[0]);
    else replace(content, h("p", { class: "muted" }, "The class has no tables or values."));
    return 0;
  });

  const search = h("div", { class: "data-search" });
  const header = [h("h2", {}, "Tables"), h("div", { class: "toolbar" }, choices, search)];
  return h("section", { class: "card stack", "aria-label": "Tables" }, header, loading.problems, content);
}

/**
 * @param {Table} table
 * @param {string | undefined} first The JSON of the key at which the first page starts.
 * @param {AbortSignal} signal
 */
function rowsTable({ name, kind }, first, signal) {
  /**
   * @param {string | undefined} cursor
   * @param {AbortSignal} running
   * @returns {Promise<TablePage<string>>}
   */
  async function read(cursor, running) {
    const query = { cursor, start: cursor ? undefined : first, limit: PAGE_SIZE };
    const { items, next, count } = await readPage(`v1/tables/${encodeURIComponent(name)}`, query, "rows", running);
    const rows = items.map((row) => {
      const [key, value] = [row.get("key"), storedCell(row, "value")];
      return { id: key ?? "", cells: key ? [jsonCell(replaceInvisible(key, jsonEscape)), value] : [value] };
    });
    return { rows, next, summary: kind === "table" ? formatCount(count, "row") : "" };
  }
  const columns = kind === "table" ? ["Key", "Value"] : ["Value"];
  const empty = first ? "The table has no rows from this key on." : "The table is empty.";
  return pagedTable({ label: "Rows", columns, empty, signal }, read).element;
}

/** @param {Page} page */
export function timersCard({ signal }) {
  /**
   * @param {string | undefined} cursor
   * @param {AbortSignal} running
   * @returns {Promise<TablePage<string>>}
   */
  async function read(cursor, running) {
    const { items, next, count, page } = await readPage("v1/timers", { cursor, limit: PAGE_SIZE }, "timers", running);
    const periodic = cursor ? [] : JSON.parse(page.get("periodic") ?? "[]");
    const rows = [...periodic.map(periodicRow), ...items.map(timerRow)];
    const counts = [
      count > 0 && formatCount(count, "pending timer"),
      periodic.length > 0 && formatCount(periodic.length, "periodic command"),
    ];
    return { rows, next, summary: counts.filter(Boolean).join(" and ") };
  }
  const options = {
    label: "Timers",
    columns: ["Due", "Command", { title: "Arguments", class: "wide" }, "Key"],
    empty: "No timers are pending.",
    signal,
  };
  const list = pagedTable(options, read);
  return h(
    "section",
    { class: "card stack", "aria-label": "Pending timers" },
    h("h2", {}, "Pending timers"),
    list.element,
  );
}

/**
 * Reads a page whose field `name` is a list of objects. Their fields stay JSON text.
 * @param {string} path
 * @param {import("../../lib/routes.js").Query} query
 * @param {string} name
 * @param {AbortSignal} signal
 */
export async function readPage(path, query, name, signal) {
  const page = fieldsOf(await requestText("GET", path, { query, signal }));
  const items = itemsOf(page.get(name)).map((item) => fieldsOf(item));
  return { page, items, next: JSON.parse(page.get("next_cursor") ?? "null"), count: Number(page.get("count")) };
}

/**
 * @param {Map<string, string>} timer
 * @param {number} position
 * @returns {Row}
 */
function timerRow(timer, position) {
  const [command, key, due] = ["command", "key", "due_in_seconds"].map((name) => JSON.parse(timer.get(name) ?? "null"));
  const name = key !== null && h("span", { class: "data-name" }, showInvisible(key));
  return { id: String(position), cells: [dueCell(due), h("code", {}, command), storedCell(timer, "arguments"), name] };
}

/**
 * @param {{command: string, every_seconds: number, due_in_seconds: number | null}} periodic
 * @returns {Row}
 */
function periodicRow({ command, every_seconds, due_in_seconds }) {
  const period = badge("neutral", `Every ${formatDuration(every_seconds)}`);
  return { id: command, cells: [dueCell(due_in_seconds), [h("code", {}, command), " ", period]] };
}

/** @param {number | null} seconds */
function dueCell(seconds) {
  if (seconds === null) return "Not started";
  if (seconds < -1) return badge("warn", `${formatDuration(-seconds)} overdue`);
  return h("span", { class: "number" }, seconds < 1 ? "Now" : `In ${formatDuration(seconds)}`);
}

/**
 * @param {Map<string, string>} row
 * @param {string} name
 */
export function storedCell(row, name) {
  const text = row.get(name);
  if (text !== undefined) return jsonCell(text);
  return h("span", { class: "muted" }, `Too large to show (${formatBytes(Number(row.get("size")))})`);
}

/** @param {string} character */
function jsonEscape(character) {
  return character.replace(/./gs, (unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`);
}

/** @param {string} text */
function jsonCell(text) {
  const line = indentJson(text).replace(/,\n */g, ", ").replace(/\n */g, "");
  const isLong = line.length > LINE_CHARACTERS;
  return h("code", { class: isLong ? "machine-json machine-long" : "machine-json", tabindex: isLong && 0 }, line);
}
