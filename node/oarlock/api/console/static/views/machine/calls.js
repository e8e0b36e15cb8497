/** Runs commands and queries, and shows the live result of one query. Only that query keeps a connection open. */

import { fieldsOf } from "../../data/json_text.js";
import { jsonBlock, keepScrollPosition } from "../../data/values.js";
import { write, writeError } from "../../data/writes.js";
import { ApiError, requestText, stream } from "../../lib/api.js";
import { runChange } from "../../lib/changes.js";
import { h, replace, update } from "../../lib/dom.js";
import { successiveSignals } from "../../lib/timing.js";
import { badge, errorNotice } from "../../lib/widgets.js";

/** @import { Page } from "../../data/pages.js" */
/** @import { Call } from "./description.js" */
/** @import { Drafts, Input } from "./drafts.js" */

const RENDER_MILLISECONDS = 200;
const QUERY_SECONDS = 86_400; // The member enforces the time limit, and the user can stop waiting.

/**
 * @param {Page} page
 * @param {Call[]} commands
 * @param {Drafts} drafts
 */
export function commandsCard(page, commands, drafts) {
  return callsCard(page, { title: "Commands", kind: "command" }, commands, drafts, commandForm);
}

/**
 * @param {Page} page
 * @param {Call[]} queries
 * @param {Drafts} drafts
 */
export function queriesCard(page, queries, drafts) {
  return callsCard(page, { title: "Queries", kind: "query" }, queries, drafts, queryForm);
}

/**
 * @param {Page} page
 * @param {{title: string, kind: string}} names
 * @param {Call[]} all
 * @param {Drafts} drafts
 * @param {(call: Call, input: Input, signal: AbortSignal, select: HTMLSelectElement) => HTMLElement} buildForm
 */
function callsCard({ params, permissions, signal }, { title, kind }, all, drafts, buildForm) {
  const calls = all.filter((call) => permissions.mayCall(call.name));
  const content = h("div", { class: "stack" });
  const first = calls.find(drafts.has)?.name ?? params.get(kind); // A sign-in may have kept a draft.
  const options = calls.map(({ name }) => h("option", { selected: name === first }, name));
  const select = h("select", { class: "mono", "aria-label": `Selected ${kind}`, onchange: show }, options);
  const nextSignal = successiveSignals(signal);

  function show() {
    const call = calls[select.selectedIndex];
    const form = buildForm(call, drafts.inputFor(call), nextSignal(), select);
    replace(content, call.text && h("p", { class: "machine-text" }, call.text), form);
  }

  const reason = all.length > 0 ? `Your token may not call any ${kind}.` : `The class has no ${kind}.`;
  if (calls.length > 0) show();
  else replace(content, h("p", { class: "muted" }, reason));
  const header = h("div", { class: "toolbar" }, h("h2", {}, title), calls.length > 0 && select);
  return h("section", { class: "card stack", "aria-label": title }, header, content);
}

/**
 * @param {Call} call
 * @param {Input} input
 * @param {AbortSignal} signal
 * @param {HTMLSelectElement} select It is disabled during a call, so that the result cannot get lost.
 */
function commandForm(call, { elements, read, markAsSent }, signal, select) {
  const output = h("div", { class: "data-viewer data-messages", "aria-live": "polite" });
  const run = h("button", { class: "primary" }, "Run");
  const controls = h("fieldset", { class: "data-fields" }, elements, h("div", { class: "row" }, run));

  async function send() {
    replace(output);
    try {
      // With `last_attempt`, the response `not_yet` guarantees that no earlier attempt takes effect later.
      const options = { body: read(), query: { last_attempt: true }, signal };
      const response = fieldsOf(await write("POST", `v1/commands/${encodeURIComponent(call.name)}`, options, output));
      markAsSent();
      const status = [badge("good", "Succeeded"), h("span", { class: "hint" }, `Revision ${response.get("revision")}`)];
      replace(output, h("div", { class: "row" }, status), jsonBlock(response.get("result") ?? "", "Command result"));
    } catch (error) {
      const code = error instanceof ApiError ? ` (${error.code})` : "";
      replace(output, writeError(error, `The command had no effect${code}.`));
    }
  }

  /** @param {Event} event */
  function submit(event) {
    event.preventDefault();
    void runChange([controls, select], send);
  }

  return h("form", { class: "stack", onsubmit: submit }, controls, output);
}

/**
 * @param {Call} call
 * @param {Input} input
 * @param {AbortSignal} signal
 */
function queryForm(call, { elements, read, markAsSent }, signal) {
  const output = h("div", { class: "data-viewer data-messages" });
  const stopButton = h("button", { type: "button", hidden: true, onclick: stop }, "Stop");
  const run = h("button", { class: "primary" }, "Run once");
  const watch = h("button", {}, "Watch");
  const nextSignal = successiveSignals(signal);

  function stop() {
    nextSignal();
    if (document.activeElement === stopButton) run.focus();
    stopButton.hidden = true;
  }

  /** @param {Event} event */
  function submit(event) {
    event.preventDefault();
    stop();
    try {
      const isLive = event instanceof SubmitEvent && event.submitter === watch;
      void (isLive ? watchQuery : runQuery)(call, read(), output, nextSignal(), stop);
      markAsSent();
      stopButton.hidden = false;
    } catch (error) {
      replace(output, errorNotice(error));
    }
  }

  const controls = h("div", { class: "data-fields" }, elements, h("div", { class: "row" }, run, watch, stopButton));
  return h("form", { class: "stack", onsubmit: submit }, controls, output);
}

/**
 * Runs a query once, and shows its result in `output`.
 * @param {Call} call
 * @param {string} body
 * @param {HTMLElement} output
 * @param {AbortSignal} signal
 * @param {() => void} stop Fires the signal.
 */
async function runQuery(call, body, output, signal, stop) {
  const state = h("div", { class: "row" }, badge("neutral", "Running"));
  replace(output, state);
  signal.addEventListener("abort", () => update(state, badge("neutral", "Stopped")));
  try {
    const options = { body, signal, readsOnly: true, timeoutSeconds: QUERY_SECONDS };
    const response = fieldsOf(await requestText("POST", `v1/queries/${encodeURIComponent(call.name)}`, options));
    const status = [badge("good", "Finished"), h("span", { class: "hint" }, `Revision ${response.get("revision")}`)];
    replace(output, h("div", { class: "row" }, status), jsonBlock(response.get("result") ?? "", "Query result"));
  } catch (error) {
    if (signal.aborted) return;
    replace(output, errorNotice(error, `The query failed${error instanceof ApiError ? ` (${error.code})` : ""}.`));
  }
  stop();
}

/**
 * Shows the results of a live query in `output`, at most five times a second.
 * @param {Call} call
 * @param {string} body
 * @param {HTMLElement} output
 * @param {AbortSignal} signal
 * @param {() => void} stop Fires the signal.
 */
function watchQuery(call, body, output, signal, stop) {
  const [state, revision] = [h("span", {}, badge("neutral", "Connecting")), h("span", { class: "hint" })];
  const [problems, result] = [0, 1].map(() => h("div", { class: "data-messages" }));
  const given = body !== "{}" && h("code", { class: "data-preview muted" }, body);
  let latest = "";
  let timer = 0;

  function render() {
    timer = 0;
    const message = fieldsOf(latest);
    update(revision, `Revision ${message.get("revision")}`);
    keepScrollPosition(result, () => update(result, jsonBlock(message.get("result") ?? "", "Query result")));
  }

  replace(output, h("div", { class: "row" }, state, revision, given), problems, result);
  signal.addEventListener("abort", () => update(state, badge("neutral", "Stopped")));
  void stream(`v1/queries/${encodeURIComponent(call.name)}`, {
    signal,
    body,
    onMessage(message, line) {
      update(state, badge("good", "Live"));
      update(problems);
      if (!("result" in message)) return;
      latest = line;
      if (!timer) timer = setTimeout(render, result.hasChildNodes() ? RENDER_MILLISECONDS : 0);
    },
    onError(error) {
      const isTemporary = [0, 401, 408, 429, 502, 503, 504].includes(error.status) || error.problem.retryable;
      update(state, badge("warn", "Reconnecting"));
      update(
        problems,
        errorNotice(error, isTemporary ? "The result may be out of date." : `The query failed (${error.code}).`),
      );
      if (!isTemporary) stop();
    },
  });
}
