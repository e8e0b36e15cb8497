/** Builds the small components that several views share. Their styles are in styles/components.css. */

import { ApiError } from "./api.js";
import { h } from "./dom.js";
import { formatDateTime, messageOf } from "./format.js";
import { href } from "./routes.js";

/** @import { Child } from "./dom.js" */
/** @typedef {"neutral" | "info" | "good" | "warn" | "bad"} Tone */

/** The attributes of a text control whose content the browser must not correct or remember. */
export const VERBATIM = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" };

const REJECTED = 409;
const MACHINE_CODES = ["invalid_argument", "not_yet"];

let lastId = 0;

/**
 * @param {Tone} tone
 * @param {string} text
 */
export function badge(tone, text) {
  return h("span", { class: `badge ${tone}` }, text);
}

/**
 * @param {Tone} tone
 * @param {...Child} children
 */
export function notice(tone, ...children) {
  return h("div", { class: `notice ${tone}`, role: tone === "bad" ? "alert" : null }, ...children);
}

/**
 * Shows an error's message after an optional summary. If there is no leader, links to the overview.
 * @param {unknown} error
 * @param {string} [summary]
 * @param {Tone} [tone]
 */
export function errorNotice(error, summary = "", tone = "bad") {
  const lacksLeader = error instanceof ApiError && error.code === "no_leader";
  const link = lacksLeader && [" ", h("a", { href: href("overview") }, "Open the overview"), " to find the cause."];
  return notice(tone, summary && h("strong", {}, summary, " "), errorText(error), link);
}

/**
 * Returns Oarlock's own message as a sentence. A message that a state machine may have written stays as it is.
 * @param {unknown} error
 */
function errorText(error) {
  const message = messageOf(error);
  if (error instanceof ApiError && (error.status === REJECTED || MACHINE_CODES.includes(error.code))) return message;
  return message.replace(/^[a-z]+ /, (word) => word[0].toUpperCase() + word.slice(1)).replace(/\.?$/, ".");
}

/**
 * Shows a local date and time. Its tooltip has the exact time in UTC, for comparison with logs.
 * @param {number} milliseconds The time since the Unix epoch.
 */
export function timestamp(milliseconds) {
  const utc = new Date(milliseconds).toJSON();
  return h("time", { class: "number", datetime: utc, title: utc }, formatDateTime(milliseconds));
}

/**
 * Gives a form control a label and an optional hint.
 * @param {string} label
 * @param {HTMLElement} control
 * @param {string} [hint]
 */
export function field(label, control, hint = "") {
  control.id ||= `field-${++lastId}`;
  const hintId = `${control.id}-hint`;
  if (hint) control.setAttribute("aria-describedby", hintId);
  const help = hint && h("span", { class: "hint", id: hintId }, hint);
  return h("div", { class: "field" }, h("label", { for: control.id }, label), control, help);
}

/**
 * Builds a table. Fill `body` with rows to update it.
 *
 * A phone omits the columns with the class `minor`. If a column has the class `wide`, a phone shows each row of a
 * `liveTable` as a block of labeled cells instead. A table that still does not fit scrolls sideways.
 * @param {string} label The table's name for screen readers, which must be unique on the page.
 * @param {(string | {title: string, class: string})[]} columns
 * @param {HTMLTableSectionElement} body
 */
export function table(label, columns, body) {
  const headings = columns.map((column) =>
    typeof column === "string"
      ? h("th", { scope: "col" }, column)
      : h("th", { scope: "col", class: column.class }, column.title),
  );
  const content = h("table", {}, h("thead", {}, h("tr", {}, headings)), body);
  return h("div", { class: "table-scroll", role: "group", "aria-label": label, tabindex: 0 }, content);
}

/**
 * Asks the user to confirm an action in a modal dialog. Resolves to false if the user cancels or the signal fires.
 * @param {{title: string, message: Child, action: string, danger?: boolean, signal: AbortSignal}} options
 * @returns {Promise<boolean>}
 */
export function confirmDialog({ title, message, action, danger = true, signal }) {
  if (signal.aborted) return Promise.resolve(false);
  return new Promise((resolve) => {
    const id = `dialog-${++lastId}`;
    const cancel = () => dialog.close();
    function closed() {
      signal.removeEventListener("abort", cancel);
      dialog.remove();
      resolve(dialog.returnValue === "confirmed");
    }
    const confirm = () => dialog.close("confirmed");
    /** @type {HTMLDialogElement} */
    const dialog = h(
      "dialog",
      { "aria-labelledby": id, "aria-describedby": `${id}-message`, onclose: closed },
      h(
        "div",
        { class: "stack" },
        h("h2", { id }, title),
        h("div", { id: `${id}-message` }, message),
        h(
          "div",
          { class: "actions" },
          h("button", { type: "button", autofocus: true, onclick: cancel }, "Cancel"),
          h("button", { type: "button", class: danger ? "primary danger" : "primary", onclick: confirm }, action),
        ),
      ),
    );
    signal.addEventListener("abort", cancel);
    document.body.append(dialog);
    dialog.showModal();
  });
}
