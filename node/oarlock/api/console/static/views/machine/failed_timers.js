/** Lists the failed timers, and lets an administrator retry or discard them. The card is hidden while there are none. */

import { showInvisible } from "../../data/bytes.js";
import { pagedTable } from "../../data/live.js";
import { write, writeError } from "../../data/writes.js";
import { runChange } from "../../lib/changes.js";
import { h, replace } from "../../lib/dom.js";
import { formatCount } from "../../lib/format.js";
import { confirmDialog, notice, timestamp } from "../../lib/widgets.js";
import { PAGE_SIZE, readPage, storedCell } from "./state.js";

/** @import { Row, TablePage } from "../../data/live.js" */
/** @import { Page } from "../../data/pages.js" */

const PATH = "v1/timers/failed";
const COLUMNS = [
  "ID",
  "Failed at",
  "Command",
  { title: "Arguments", class: "wide" },
  { title: "Error", class: "wide" },
  { title: "Attempts", class: "number" },
  { title: "Actions", class: "number controls" },
];
const HINT = "Correct the class or the data before you retry a timer. If it fails again, it is listed with a new ID.";

/** @param {Page} page */
export function failedTimersCard({ signal }) {
  const messages = h("div", { class: "data-messages", role: "status" });

  /**
   * @param {"retry" | "discard"} action
   * @param {string} id
   */
  async function send(action, id) {
    replace(messages);
    const isRetry = action === "retry";
    try {
      await write("POST", `${PATH}/${action}`, { query: { id }, signal }, messages);
      replace(messages, notice("good", isRetry ? `Timer ${id} is due again.` : `Timer ${id} was discarded.`));
    } catch (error) {
      replace(messages, writeError(error, `Timer ${id} was not ${isRetry ? "retried" : "discarded"}.`));
    }
    list.refresh();
  }

  /**
   * @param {string} id
   * @param {string} command
   */
  async function discard(id, command) {
    const message = ["The timer is deleted permanently, and does not run its command ", h("code", {}, command), "."];
    const question = { title: `Discard timer ${id}?`, message, action: "Discard", signal };
    if (await confirmDialog(question)) await send("discard", id);
  }

  /**
   * @param {Map<string, string>} timer
   * @returns {Row}
   */
  function row(timer) {
    const id = timer.get("id") ?? "";
    const fields = ["command", "key", "error", "attempts", "failed_at_ms"];
    const [command, key, error, attempts, failedAtMs] = fields.map((name) => JSON.parse(timer.get(name) ?? "null"));
    /** @type {(text: string, style: string, change: () => Promise<void>) => HTMLElement} */
    const button = (text, style, change) =>
      h(
        "button",
        {
          type: "button",
          class: style,
          "aria-label": `${text.replace("…", "")} timer ${id}`,
          onclick: () => runChange([controls], change, messages),
        },
        text,
      );
    const cells = [
      id,
      timestamp(failedAtMs),
      [
        h("code", {}, command),
        key !== null && h("div", {}, h("span", { class: "data-name muted" }, showInvisible(key))),
      ],
      storedCell(timer, "arguments"),
      h("code", { class: "machine-json" }, error),
      attempts,
      [
        button("Retry", "small", () => send("retry", id)),
        " ",
        button("Discard…", "small danger", () => discard(id, command)),
      ],
    ];
    return { id, cells };
  }

  /**
   * @param {string | undefined} cursor
   * @param {AbortSignal} running
   * @returns {Promise<TablePage<string>>}
   */
  async function read(cursor, running) {
    const { items, next, count } = await readPage(PATH, { cursor, limit: PAGE_SIZE }, "timers", running);
    if (count > 0) card.hidden = false; // The card then stays, so that the result of the last action remains visible.
    return { rows: items.map(row), next, summary: count > 0 ? formatCount(count, "failed timer") : "" };
  }

  const list = pagedTable(
    { label: "Failed timers", columns: COLUMNS, empty: "There are no failed timers.", signal },
    read,
  );
  const controls = h("fieldset", { class: "data-fields" }, list.element);
  const header = [h("h2", {}, "Failed timers"), h("p", { class: "hint" }, HINT)];
  const card = h(
    "section",
    { class: "card stack", "aria-label": "Failed timers", hidden: true },
    header,
    messages,
    controls,
  );
  return card;
}
