/** Shows the pages of a view, which the parameters of the address select. */

import { readUntilDone } from "../lib/api.js";
import { h, replace } from "../lib/dom.js";
import { successiveSignals } from "../lib/timing.js";
import { errorNotice, notice } from "../lib/widgets.js";
import { readPermissions } from "./permissions.js";

/** @import { Child } from "../lib/dom.js" */
/** @import { Context } from "../views.js" */
/** @import { Permissions } from "./permissions.js" */

/**
 * @typedef {object} Page
 * @property {URLSearchParams} params
 * @property {Permissions} permissions
 * @property {AbortSignal} signal Fires when the user leaves the page.
 */

/**
 * @param {HTMLElement} root
 * @param {Context} context
 * @param {string} title
 * @param {(page: Page) => Child | Promise<Child>} render
 */
export function showPages(root, context, title, render) {
  const heading = h("h1", { class: "data-heading", tabindex: -1 }, title);
  const content = h("div", { class: "stack" });
  const nextSignal = successiveSignals(context.signal);

  /** @param {URLSearchParams} params */
  async function show(params) {
    const signal = nextSignal();
    /** @param {unknown} error */
    const fail = (error) => replace(content, errorNotice(error, "The page could not be shown."));
    replace(content);
    try {
      const permissions = await readUntilDone(() => readPermissions(signal), signal, fail);
      const children = permissions.isEmpty() ? noPermissions(context) : await render({ params, permissions, signal });
      if (!signal.aborted) replace(content, children);
    } catch (error) {
      if (!signal.aborted) fail(error);
    }
  }

  replace(root, heading, content);
  context.onNavigate((params) => {
    heading.focus(); // The element that had the focus is about to disappear.
    void show(params);
  });
  void show(context.params);
}

/** @param {Context} context */
function noPermissions({ settings }) {
  const options = settings.machine === null ? "--read app/ --write app/" : "--call '*'";
  return notice(
    "info",
    h("strong", {}, "Your token is valid, but has no permissions."),
    " It can show only the cluster's health. Sign out, and use a token that an administrator creates with a command such as ",
    h("code", {}, `oarlock token create NAME ${options}`),
    ".",
  );
}
