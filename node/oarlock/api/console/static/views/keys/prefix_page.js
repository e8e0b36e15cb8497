/** Lists the keys with a prefix, one level at a time, and deletes them after a confirmation. */

import { bytesIn, showKey, startsWith } from "../../data/bytes.js";
import { PAGE_SIZE, pagedTable } from "../../data/live.js";
import { leaseLink, nameLink, prefixForm } from "../../data/names.js";
import { pathLinks, readablePrefixes, SLASH } from "../../data/path.js";
import { preview } from "../../data/values.js";
import { writeError } from "../../data/writes.js";
import { getJson } from "../../lib/api.js";
import { h, replace } from "../../lib/dom.js";
import { formatBytes, formatCount, formatDuration } from "../../lib/format.js";
import { href } from "../../lib/routes.js";
import { confirmDialog, notice } from "../../lib/widgets.js";
import { keyEditor } from "./editor.js";
import { countKeys, deleteCountedKeys } from "./store.js";

/** @import { Bytes } from "../../data/bytes.js" */
/** @import { Row, TablePage } from "../../data/live.js" */
/** @import { Page } from "../../data/pages.js" */

const COLUMNS = [
  "Key",
  "Value",
  { title: "Size", class: "number" },
  { title: "Revision", class: "number minor" },
  { title: "Lease", class: "minor" },
];
// A member must pass each deleted key until it is compacted. This rate keeps that work at about 1 % of a core.
const EXAMINED_PER_SECOND = 2000;

/**
 * @param {Page} page
 * @param {Bytes} prefix
 */
export function prefixPage(page, prefix) {
  const { permissions, signal } = page;
  const messages = h("div", { class: "data-messages" });
  const editing = h("div", { class: "data-messages" });
  const options = { label: "Keys", columns: COLUMNS, empty: "There are no keys with this prefix.", signal };
  /** @type {(start: Bytes | undefined, signal: AbortSignal) => Promise<TablePage<Bytes>>} */
  const read = (start, running) => readLevel({ ...page, signal: running }, prefix, start);
  const list = permissions.mayRead(prefix) ? pagedTable(options, read) : null;

  function create() {
    const key = permissions.mayWrite(prefix) ? prefix : (writable ?? prefix);
    const editor = keyEditor(page, { key, asksForKey: true, base: null, value: new Uint8Array(), onClose: created });
    replace(editing, editor.element);
    createButton.disabled = true;
    editor.focus();
  }

  /** @param {Bytes | null} key */
  function created(key) {
    replace(editing);
    createButton.disabled = false;
    createButton.focus();
    if (key && permissions.mayRead(key)) location.hash = href("keys", { key: showKey(key) });
    else if (key) replace(messages, notice("good", "The key was created."));
  }

  async function remove() {
    deleteButton.disabled = true;
    try {
      await deletePrefix(prefix, signal, messages);
    } catch (error) {
      replace(messages, writeError(error, "No keys were deleted."));
    }
    deleteButton.disabled = false;
    list?.refresh();
  }

  const writable = permissions.write.find((one) => startsWith(one, prefix));
  const createButton = h("button", { type: "button", class: "primary", onclick: create }, "New key");
  const deleteButton = h("button", { type: "button", class: "danger", onclick: remove }, "Delete all…");
  const actions = h(
    "div",
    { class: "row" },
    list && h("a", { href: href("usage", { prefix: showKey(prefix) }) }, "Show usage"),
    list && h("a", { href: href("keys", { deleted: showKey(prefix) }) }, "Deleted keys"),
    permissions.admin && prefix.length === 0 && h("a", { href: href("keys", { leases: "" }) }, "Leases"),
    list && prefix.length > 0 && permissions.mayWrite(prefix) && deleteButton,
    (permissions.mayWrite(prefix) || writable !== undefined) && createButton,
  );
  return [
    h("div", { class: "toolbar" }, prefixForm("keys", prefix), actions),
    messages,
    editing,
    h("section", { class: "card stack" }, pathLinks(prefix), list?.element ?? readablePrefixes(page, prefix)),
  ];
}

/**
 * @param {Page} page
 * @param {Bytes} prefix
 * @param {Bytes | undefined} start
 * @returns {Promise<TablePage<Bytes>>}
 */
async function readLevel({ permissions, signal }, prefix, start) {
  const level = await readEntries(prefix, start, signal);
  const parent = prefix.lastIndexOf(SLASH) + 1;

  /**
   * @param {Record<string, any>} entry
   * @returns {Row}
   */
  function row(entry) {
    const key = bytesIn(entry, "key");
    const name = key ?? bytesIn(entry, "prefix") ?? prefix;
    const link = nameLink("keys", key ? "key" : "prefix", name, name.length > parent ? parent : 0);
    link.classList.toggle("keys-group", !key);
    const doubt = entry.may_be_empty && h("span", { class: "muted" }, "Has many deleted keys, and may be empty");
    if (!key) return { id: showKey(name), cells: [link, doubt] };
    const size = "size" in entry && formatBytes(entry.size);
    const lease = leaseLink(entry.lease, permissions.mayUseLeaseOf(key));
    return { id: showKey(name), cells: [link, preview(entry), size, entry.mod_revision, lease] };
  }

  const waitSeconds = Math.floor(level.examined / EXAMINED_PER_SECOND);
  const slow =
    waitSeconds > 0 ? ` · Updated every ${formatDuration(waitSeconds + 1)} because of many deleted keys` : "";
  const summary = `Revision ${level.revision}${slow}`;
  return { rows: level.entries.map(row), next: level.next, summary, waitSeconds };
}

/**
 * Reads one page. That takes several requests if the member has to pass many deleted keys.
 * @param {Bytes} prefix
 * @param {Bytes | undefined} start
 * @param {AbortSignal} signal
 */
async function readEntries(prefix, start, signal) {
  /** @type {Record<string, any>[]} */
  const entries = [];
  let examined = 0;
  for (;;) {
    const query = { prefix, start, limit: PAGE_SIZE - entries.length };
    const part = await getJson("v1/browse", { query, signal });
    entries.push(...part.entries);
    examined += part.examined;
    const next = bytesIn(part, "next_start");
    if (next === null || entries.length === PAGE_SIZE) return { entries, examined, next, revision: part.revision };
    start = next;
  }
}

/**
 * Deletes only keys that the confirmed number includes. If a key is created in the meantime, the user is asked again.
 * @param {Bytes} prefix
 * @param {AbortSignal} signal
 * @param {HTMLElement} messages
 */
async function deletePrefix(prefix, signal, messages) {
  for (let isRepeated = false; ; isRepeated = true) {
    replace(messages, notice("info", "Counting the keys…"));
    const { count, revision } = await countKeys(prefix, signal);
    if (count === 0) return replace(messages, notice("info", "There are no keys with this prefix."));
    replace(messages);
    const keys = formatCount(count, "key");
    const message = h(
      "div",
      { class: "stack" },
      isRepeated && notice("warn", "Nothing was deleted, because keys were added after they had been counted."),
      h("p", {}, "This deletes all keys, at every level, that start with this prefix:"),
      h("pre", { class: "data-name" }, showKey(prefix)),
    );
    if (!(await confirmDialog({ title: `Delete ${keys}?`, message, action: `Delete ${keys}`, signal }))) return;
    replace(messages, notice("info", "Deleting the keys…"));
    const deleted = await deleteCountedKeys(prefix, revision, { signal, messages });
    if (deleted !== null) return replace(messages, notice("good", `Deleted ${formatCount(deleted, "key")}.`));
  }
}
