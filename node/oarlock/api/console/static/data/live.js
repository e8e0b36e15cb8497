/**
 * Keeps data on the page up to date.
 *
 * The views poll the one page of data that they show, instead of watching it. The cost for the member and the browser
 * is therefore independent of the write rate, and none of the browser's six connections to the member stays occupied.
 */

import { ApiError, poll } from "../lib/api.js";
import { arrange, h, update } from "../lib/dom.js";
import { parseRoute, setInAddress } from "../lib/routes.js";
import { sleep, successiveSignals } from "../lib/timing.js";
import { errorNotice, notice, table } from "../lib/widgets.js";
import { parseKey, showKey } from "./bytes.js";

/** @import { Child } from "../lib/dom.js" */

export const PAGE_SIZE = 50;
const POLL_SECONDS = 1;
const REJECTED_SECONDS = 10; // A request that the member has rejected will most likely be rejected again.
const OVERDUE_SECONDS = 3;
const OUTDATED = "The data on this page may be out of date.";

/**
 * Runs a task every second. `problems` shows if the task has failed or is overdue. `refresh` cancels the current run
 * and starts the next run.
 * @param {AbortSignal} signal
 * @param {(signal: AbortSignal) => Promise<number | undefined>} task May return additional seconds to wait.
 */
export function keepUpdated(signal, task) {
  const problems = h("div", { class: "data-messages data-problems" });
  const nextSignal = successiveSignals(signal);
  let hasData = false;

  function showOverdue() {
    if (hasData && !problems.hasChildNodes()) update(problems, notice("warn", `${OUTDATED} Waiting for the member…`));
  }

  /** @param {AbortSignal} running */
  async function run(running) {
    const timer = setTimeout(showOverdue, OVERDUE_SECONDS * 1000);
    let seconds = 0;
    try {
      seconds = (await task(running)) ?? 0;
      hasData = true;
      update(problems);
    } catch (error) {
      if (running.aborted) return;
      const isRejected = error instanceof ApiError && [400, 403, 404, 413].includes(error.status);
      update(problems, errorNotice(error, hasData ? OUTDATED : ""));
      seconds = isRejected ? REJECTED_SECONDS : 0;
    } finally {
      clearTimeout(timer);
    }
    if (seconds) await sleep(seconds, running);
  }

  function refresh() {
    const running = nextSignal();
    void poll(() => run(running), { seconds: POLL_SECONDS, signal: running, onError: reportError });
  }

  refresh();
  return { problems, refresh };
}

/** @typedef {{id: string, cells: Child[]}} Row `id` is unique in its table. */
/** @typedef {string | {title: string, class: string}} Column */

/**
 * Creates a table whose updates change only the cells that differ, so that they do not disturb the focus or a click.
 * @param {string} label
 * @param {Column[]} columns
 * @param {string} emptyText
 */
export function liveTable(label, columns, emptyText) {
  const body = h("tbody");
  const grid = table(label, columns, body);
  const empty = h("p", { class: "empty data-loading" }, "Loading…");
  /** @type {Map<string, HTMLTableRowElement>} */
  let shown = new Map();
  const newRow = () =>
    h(
      "tr",
      {},
      columns.map((one) =>
        h("td", typeof one === "string" ? { "data-label": one } : { "data-label": one.title, class: one.class }),
      ),
    );

  /** @param {Row[]} rows */
  function show(rows) {
    shown = new Map(rows.map(({ id }) => [id, shown.get(id) ?? newRow()]));
    arrange(body, [...shown.values()]);
    for (const [index, element] of [...shown.values()].entries()) {
      for (const [column, cell] of rows[index].cells.entries()) update(element.cells[column], cell);
    }
    grid.hidden = rows.length === 0;
    empty.hidden = rows.length > 0;
    empty.classList.remove("data-loading");
    update(empty, emptyText);
  }

  grid.hidden = true;
  return { element: h("div", { class: "data-table" }, grid, empty), show };
}

/**
 * @template Start
 * @typedef {object} TablePage
 * @property {Row[]} rows
 * @property {Start | null} next The start of the next page, or null for the last page.
 * @property {string} [summary]
 * @property {number} [waitSeconds] Additional time until the next update.
 */

/**
 * @template Start
 * @typedef {{format: (start: Start) => string, parse: (text: string) => Start}} Notation
 */

/** @type {Notation<import("./bytes.js").Bytes>} */
export const KEY_NOTATION = { format: showKey, parse: parseKey };
/** @type {Notation<string>} */
export const TEXT_NOTATION = { format: String, parse: String };

/**
 * Creates a live table with buttons for the previous and the next page. With `inAddress`, the address holds the start
 * of each page up to the current page, so that Back and Reload return to it.
 * @template Start
 * @param {{label: string, columns: Column[], empty: string, signal: AbortSignal, inAddress?: Notation<Start>}} options
 * @param {(start: Start | undefined, signal: AbortSignal) => Promise<TablePage<Start>>} read
 */
export function pagedTable({ label, columns, empty, signal, inAddress }, read) {
  /** @type {Start[]} */
  let starts = inAddress ? parseRoute(location.hash).params.getAll("page").map(inAddress.parse) : [];
  /** @type {TablePage<Start>} */
  let page = { rows: [], next: null };
  let shownStarts = starts;
  const grid = liveTable(label, columns, empty);
  const summary = h("span", { class: "hint" });
  const previous = h(
    "button",
    { type: "button", class: "small", onclick: () => go(shownStarts.slice(0, -1)) },
    "Previous",
  );
  const next = h("button", { type: "button", class: "small", onclick: advance }, "Next");
  const buttons = h("div", { class: "row", hidden: true }, previous, next);

  function advance() {
    if (page.next !== null) go([...shownStarts, page.next]);
  }

  /** @param {Start[]} wanted */
  function go(wanted) {
    starts = wanted;
    if (inAddress) setInAddress("page", starts.map(inAddress.format));
    live.refresh();
  }

  const live = keepUpdated(signal, async (running) => {
    const found = await read(starts.at(-1), running);
    running.throwIfAborted();
    if (found.rows.length === 0 && starts.length > 0) {
      go(starts.slice(0, -1)); // The rows of the last page have been deleted.
      return 0;
    }
    [page, shownStarts] = [found, starts];
    grid.show(page.rows);
    const focused = document.activeElement;
    previous.disabled = starts.length === 0;
    next.disabled = page.next === null;
    buttons.hidden = previous.disabled && next.disabled;
    if (focused === next && next.disabled) previous.focus();
    if (focused === previous && previous.disabled) next.focus();
    update(summary, [!buttons.hidden && `Page ${starts.length + 1}`, page.summary].filter(Boolean).join(" · "));
    return page.waitSeconds;
  });

  const footer = h("div", { class: "toolbar" }, summary, buttons);
  return { element: h("div", { class: "data-paged" }, live.problems, grid.element, footer), refresh: live.refresh };
}
