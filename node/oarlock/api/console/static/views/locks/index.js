/**
 * The Locks view. Its address selects the locks with a prefix (`prefix`), or the queue of one lock (`name`).
 *
 * An election is stored exactly like a lock, so the view cannot tell them apart and lists both.
 */

import { bytesIn, parseKey, showKey, toBase64 } from "../../data/bytes.js";
import { KEY_NOTATION, keepUpdated, liveTable, PAGE_SIZE, pagedTable } from "../../data/live.js";
import { leaseLink, nameLink, prefixForm } from "../../data/names.js";
import { showPages } from "../../data/pages.js";
import { preview } from "../../data/values.js";
import { getJson, serverTime } from "../../lib/api.js";
import { h, update } from "../../lib/dom.js";
import { formatCount, formatDateTime, formatDuration } from "../../lib/format.js";
import { href } from "../../lib/routes.js";
import { badge } from "../../lib/widgets.js";

/** @import { Bytes } from "../../data/bytes.js" */
/** @import { Row, TablePage } from "../../data/live.js" */
/** @import { Page } from "../../data/pages.js" */

const HOLDER_COLUMNS = [
  { title: "Owner or value", class: "wide" },
  { title: "Fencing token", class: "number" },
  "Lease",
];
const MAX_QUEUE_ENTRIES = 1000; // A member lists at most this many entries of a queue.
const PREVIEW_CHARACTERS = 128;

/**
 * @param {HTMLElement} root
 * @param {import("../../views.js").Context} context
 */
export function mount(root, context) {
  showPages(root, context, "Locks and elections", (page) => {
    const name = page.params.get("name");
    return name ? queuePage(page, parseKey(name)) : listPage(page, parseKey(page.params.get("prefix") ?? ""));
  });
}

/**
 * @param {Page} page
 * @param {Bytes} prefix
 */
function listPage({ permissions, signal }, prefix) {
  /**
   * @param {Record<string, any>} lock
   * @returns {Row}
   */
  function row(lock) {
    const name = bytesIn(lock, "lock") ?? prefix;
    const lease = leaseLink(lock.holder.lease, permissions.mayUseLeaseOf(name));
    const waiting = `${lock.more_waiting ? "More than " : ""}${lock.waiting}`;
    const cells = [
      nameLink("locks", "name", name),
      preview(lock.holder),
      lock.holder.token,
      lease,
      waiting,
      age(lock.requested_at_ms),
    ];
    return { id: showKey(name), cells };
  }

  /**
   * @param {Bytes | undefined} start
   * @param {AbortSignal} running
   * @returns {Promise<TablePage<Bytes>>}
   */
  async function read(start, running) {
    const found = await getJson("v1/locks", { query: { prefix, start, limit: PAGE_SIZE }, signal: running });
    const summary = permissions.admin ? "" : "Only the names that your token permits are listed.";
    return { rows: found.locks.map(row), next: bytesIn(found, "next_start"), summary };
  }

  const columns = [
    { title: "Name", class: "wide" },
    ...HOLDER_COLUMNS,
    { title: "Waiting", class: "number" },
    { title: "Requested", class: "number" },
  ];
  const visible = permissions.admin ? "" : " that your token may see";
  const empty = `No lock or election${prefix.length > 0 ? " with this prefix" : ""}${visible} has a holder.`;
  const list = pagedTable({ label: "Locks", columns, empty, signal, inAddress: KEY_NOTATION }, read);
  return [h("div", { class: "toolbar" }, prefixForm("locks", prefix)), h("section", { class: "card" }, list.element)];
}

/**
 * @param {Page} page
 * @param {Bytes} name
 */
function queuePage({ permissions, signal }, name) {
  const queue = liveTable("Queue", ["Position", ...HOLDER_COLUMNS], "The lock is free.");
  const summary = h("p", { class: "hint" });

  /**
   * @param {Record<string, any>} entry
   * @param {number} position
   * @returns {Row}
   */
  function row(entry, position) {
    const size = bytesIn(entry, "owner")?.length;
    const owner = preview({ size, preview: shorten(entry.owner), preview_b64: shorten(entry.owner_b64) });
    const lease = leaseLink(entry.lease, permissions.mayUseLeaseOf(name));
    return { id: entry.lease, cells: [position || badge("good", "Holder"), owner, entry.token, lease] };
  }

  const live = keepUpdated(signal, async (running) => {
    const lock = await getJson("v1/locks", { query: { name_b64: toBase64(name) }, signal: running });
    const entries = lock.holder ? [lock.holder, ...lock.queue] : [];
    queue.show(entries.map(row));
    const waiting = `${entries.length >= MAX_QUEUE_ENTRIES ? "At least " : ""}${formatCount(lock.queue.length, "client")}`;
    update(summary, lock.holder && `${waiting} waiting`);
    return Math.floor(entries.length / 100);
  });

  const title = h("h2", { class: "data-name data-title" }, showKey(name));
  return [
    h("div", { class: "data-path" }, h("a", { href: href("locks") }, "All locks and elections")),
    h("section", { class: "card stack" }, title, live.problems, queue.element, summary),
  ];
}

/**
 * The store records when a holder joined the queue, but not when its wait ended.
 * @param {number | undefined} timeMs
 */
function age(timeMs) {
  if (timeMs === undefined) return h("span", { class: "muted" }, "(unknown)");
  const seconds = Math.floor((serverTime() - timeMs) / 1000);
  return h("span", { title: formatDateTime(timeMs) }, `${formatDuration(seconds)} ago`);
}

/** @param {string | undefined} text */
function shorten(text) {
  return text?.slice(0, PREVIEW_CHARACTERS).replace(/\p{Cs}$/u, "");
}
