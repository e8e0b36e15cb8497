/** The Load view, which shows administrators who sends the requests, and which requests are slow. */

import { keepUpdated } from "../../data/live.js";
import { showPages } from "../../data/pages.js";
import { choiceButtons } from "../../data/ranking.js";
import { getJson } from "../../lib/api.js";
import { h, update } from "../../lib/dom.js";
import { formatTime } from "../../lib/format.js";
import { notice } from "../../lib/widgets.js";
import { sortableTable } from "./sorting.js";
import { loadTables } from "./tables.js";

const PERIODS = [5, 15, 60].map((seconds) => ({ title: `${seconds} s`, seconds }));
const EXTRA_WAIT_SECONDS = 1; // Each update involves all members, so updates are less frequent than in other views.
const NOT_PERMITTED =
  "Only administrators can see the load, because it names other callers and their keys. " +
  "Sign in with an administrator token.";

/**
 * @param {HTMLElement} root
 * @param {import("../../views.js").Context} context
 */
export function mount(root, context) {
  showPages(root, context, "Load", ({ permissions, signal }) =>
    permissions.admin ? loadPage(context.settings.machine === null, signal) : notice("info", NOT_PERMITTED),
  );
}

/**
 * @param {boolean} hasKeys
 * @param {AbortSignal} signal
 */
function loadPage(hasKeys, signal) {
  const tables = loadTables(hasKeys).map((one) => ({ ...one, ...sortableTable(one) }));
  const missing = h("div", { class: "data-messages stack" });
  const updated = h("span", { class: "hint" });
  const pause = h("button", { type: "button", onclick: () => setPaused(!isPaused) }, "Pause");
  let period = PERIODS[0];
  let isPaused = false;

  const live = keepUpdated(signal, async (running) => {
    if (isPaused) return 0;
    const load = await getJson("v1/load", { query: { seconds: period.seconds }, signal: running });
    for (const table of tables) table.show(table.items(load));
    update(missing, load.members.map(failureNotice));
    update(updated, `Updated at ${formatTime(load.time_ms)}`);
    return EXTRA_WAIT_SECONDS;
  });

  /** @param {boolean} paused */
  function setPaused(paused) {
    isPaused = paused;
    update(pause, paused ? "Resume" : "Pause");
    live.refresh();
  }

  const periods = choiceButtons("Average over", PERIODS, period, (chosen) => {
    period = chosen;
    setPaused(false);
  });
  const toolbar = h("div", { class: "toolbar" }, periods, h("div", { class: "row" }, updated, pause));
  const cards = tables.map(({ title, hint, element }) =>
    h("section", { class: "card stack" }, h("h2", {}, title), h("p", { class: "hint" }, hint), element),
  );
  return [toolbar, live.problems, missing, cards];
}

/** @param {{name: string, failure: string | null}} member */
function failureNotice({ name, failure }) {
  return failure !== null && notice("warn", `The load of member ${name} is not included: ${failure}.`);
}
