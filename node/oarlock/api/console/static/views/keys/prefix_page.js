/** Lists the keys with a prefix, one level at a time, and deletes them after a confirmation. */

import { bytesIn, showKey, startsWith } from "../../data/bytes.js";
import { KEY_NOTATION, PAGE_SIZE, pagedTable } from "../../data/live.js";
import { leaseLink, nameLink, prefixForm } from "../../data/names.js";
import { pathLinks, readablePrefixes, SLASH } from "../../data/path.js";
import { preview } from "../../data/values.js";
import { getJson } from "../../lib/api.js";
import { runChange } from "../../lib/changes.js";
import { h, replace } from "../../lib/dom.js";
import { formatBytes, formatDuration } from "../../lib/format.js";
import { href } from "../../lib/routes.js";
import { takeKeptDraft } from "../../lib/unsaved.js";
import { notice } from "../../lib/widgets.js";
import { keyEditor } from "./editor.js";
import { deletePrefix } from "./prefix_deletion.js";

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
  const list = permissions.mayRead(prefix) ? pagedTable({ ...options, inAddress: KEY_NOTATION }, read) : null;

  function create() {
    const key = permissions.mayWrite(prefix) ? prefix : (writable ?? prefix);
    open({ key, asksForKey: true, base: null, value: new Uint8Array() });
  }

  /** @param {import("./editor.js").Edit} edit */
  function open(edit) {
    const editor = keyEditor(page, edit, (saved) => created(saved?.key ?? null));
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
    await runChange([deleteButton], () => deletePrefix(prefix, { signal, messages }));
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
  const kept = takeKeptDraft();
  if (kept) open(kept);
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
