/** Builds the links and the prefix form that the views of keys and locks share. */

import { h } from "../lib/dom.js";
import { messageOf } from "../lib/format.js";
import { href } from "../lib/routes.js";
import { VERBATIM } from "../lib/widgets.js";
import { parseKey, showKey } from "./bytes.js";

/** @import { Bytes } from "./bytes.js" */

/**
 * Returns a link to the page of a key, a prefix or a lock.
 * @param {string} view
 * @param {string} parameter
 * @param {Bytes} name
 * @param {number} [skipped] The number of leading bytes that the link's text omits.
 */
export function nameLink(view, parameter, name, skipped = 0) {
  const address = href(view, { [parameter]: showKey(name) });
  return h("a", { class: "data-name", href: address }, showKey(name.subarray(skipped)));
}

/**
 * Shows a lease ID, with a link if the token may use the lease.
 * @param {string | undefined} lease
 * @param {boolean} mayUse
 */
export function leaseLink(lease, mayUse) {
  return lease && h(mayUse ? "a" : "span", { class: "mono", href: mayUse && href("keys", { lease }) }, lease);
}

/**
 * Creates an input for a key in the console's notation. Its form cannot be submitted while the notation is invalid.
 * @param {Bytes} initial
 * @param {import("../lib/dom.js").Attributes} attributes
 */
export function keyInput(initial, attributes) {
  const input = h("input", { ...VERBATIM, class: "mono", ...attributes, value: showKey(initial), oninput: validate });

  function validate() {
    try {
      parseKey(input.value);
      input.setCustomValidity("");
    } catch (error) {
      input.setCustomValidity(`Invalid text: ${messageOf(error)}.`);
    }
  }

  return input;
}

/**
 * Creates a form that opens a view at a prefix.
 * @param {string} view
 * @param {Bytes} prefix
 * @param {string} [parameter]
 */
export function prefixForm(view, prefix, parameter = "prefix") {
  const input = keyInput(prefix, { "aria-label": "Prefix", placeholder: "Prefix" });
  /** @param {Event} event */
  function submit(event) {
    event.preventDefault();
    location.hash = href(view, { [parameter]: input.value });
  }
  return h("form", { class: "data-search", role: "search", onsubmit: submit }, input, h("button", {}, "Go"));
}
