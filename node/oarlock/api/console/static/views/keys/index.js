/**
 * The Keys view. Its address selects a prefix (`prefix`), the deleted keys with a prefix (`deleted`), a key (`key`), a
 * lease (`lease`) or all leases (`leases`).
 */

import { parseKey } from "../../data/bytes.js";
import { showPages } from "../../data/pages.js";
import { deletedPage } from "./deleted_page.js";
import { keyPage } from "./key_page.js";
import { leasePage, leasesPage } from "./lease_pages.js";
import { prefixPage } from "./prefix_page.js";

/**
 * @param {HTMLElement} root
 * @param {import("../../views.js").Context} context
 */
export function mount(root, context) {
  showPages(root, context, "Keys", (page) => {
    const [key, lease] = [page.params.get("key"), page.params.get("lease")];
    if (key) return keyPage(page, parseKey(key));
    if (lease) return leasePage(page, lease);
    if (page.params.has("leases")) return leasesPage(page);
    if (page.params.has("deleted")) return deletedPage(page, parseKey(page.params.get("deleted") ?? ""));
    return prefixPage(page, parseKey(page.params.get("prefix") ?? ""));
  });
}
