/** Shows the position of a page in the hierarchy of keys, and the parts of the hierarchy that a token may read. */

import { h } from "../lib/dom.js";
import { href } from "../lib/routes.js";
import { startsWith } from "./bytes.js";
import { nameLink } from "./names.js";

/** @import { Bytes } from "./bytes.js" */
/** @import { Page } from "./pages.js" */

export const SLASH = 0x2f;

/**
 * Returns a link for each prefix of `name` that ends with a slash.
 * @param {Bytes} name
 * @param {string} [view]
 */
export function pathLinks(name, view = "keys") {
  const links = [h("a", { href: href(view) }, "All keys")];
  for (let start = 0, end = 0; ; start = end) {
    end = name.indexOf(SLASH, start) + 1;
    if (end === 0) break;
    links.push(nameLink(view, "prefix", name.subarray(0, end), start));
  }
  const items = links.map((link) => h("span", {}, link));
  return h("div", { class: "data-path", role: "group", "aria-label": "Path" }, items);
}

/**
 * Offers the prefixes that the token may read, instead of a list that it may not read.
 * @param {Page} page
 * @param {Bytes} prefix
 * @param {string} [view]
 */
export function readablePrefixes({ permissions }, prefix, view = "keys") {
  if (permissions.read.length === 0)
    return h("p", { class: "empty" }, "Your token has no read permission for a prefix.");
  const below = permissions.read.filter((one) => startsWith(one, prefix));
  const links = (below.length > 0 ? below : permissions.read).map((one) => nameLink(view, "prefix", one));
  const items = links.map((link) => h("li", {}, link));
  return h("div", {}, h("p", {}, "Your token may read only the keys with these prefixes:"), h("ul", {}, items));
}
