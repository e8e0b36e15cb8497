/**
 * The State machine view, for a cluster that runs a user's class.
 *
 * The parameters `command`, `query` and `table` of the address select what the view shows first.
 */

import { showPages } from "../../data/pages.js";
import { poll, readUntilDone } from "../../lib/api.js";
import { h, replace } from "../../lib/dom.js";
import { successiveSignals } from "../../lib/timing.js";
import { errorNotice } from "../../lib/widgets.js";
import { commandsCard, queriesCard } from "./calls.js";
import { readDescription } from "./description.js";
import { trackArguments } from "./drafts.js";
import { failedTimersCard } from "./failed_timers.js";
import { tablesCard, timersCard } from "./state.js";

const RELOAD_SECONDS = 2;

/**
 * @param {HTMLElement} root
 * @param {import("../../views.js").Context} context
 */
export function mount(root, context) {
  showPages(root, context, context.settings.machine ?? "State machine", (page) => {
    const content = h("div", { class: "stack" }, h("p", { class: "muted" }, "Loading…"));
    /** @param {unknown} error */
    const fail = (error) => replace(content, errorNotice(error, "The commands and queries could not be loaded."));
    const nextSignal = successiveSignals(page.signal);
    let shown = "";
    /** @param {import("./description.js").Description} machine */
    function show({ source, text, commands, queries }) {
      if (source === shown) return;
      shown = source;
      const cards = { ...page, signal: nextSignal() };
      const drafts = trackArguments(cards.signal);
      const hint = "Only an administrator can see the tables and timers.";
      replace(
        content,
        text && h("p", { class: "muted machine-text" }, text),
        page.permissions.admin && failedTimersCard(cards),
        h(
          "div",
          { class: "machine-calls" },
          commandsCard(cards, commands, drafts),
          queriesCard(cards, queries, drafts),
        ),
        page.permissions.admin ? [tablesCard(cards), timersCard(cards)] : h("p", { class: "hint" }, hint),
      );
    }
    const load = () => readDescription(page.signal).then(show);
    function followReloads() {
      // `oarlock dev --reload` changes the class under the page. Reads fail while it restarts the members.
      if (context.settings.playground) void poll(load, { seconds: RELOAD_SECONDS, signal: page.signal, onError() {} });
    }
    readUntilDone(load, page.signal, fail).then(followReloads, fail);
    return content;
  });
}
