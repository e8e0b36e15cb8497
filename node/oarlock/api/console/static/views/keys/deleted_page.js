/** Lists the deleted keys with a prefix, latest deletion first, and offers to restore them. */

import { bytesIn, showKey } from "../../data/bytes.js";
import { PAGE_SIZE, pagedTable } from "../../data/live.js";
import { nameLink } from "../../data/names.js";
import { pathLinks } from "../../data/path.js";
import { preview } from "../../data/values.js";
import { getJson } from "../../lib/api.js";
import { h, replace } from "../../lib/dom.js";
import { formatDuration } from "../../lib/format.js";
import { href } from "../../lib/routes.js";
import { errorNotice, notice } from "../../lib/widgets.js";
import { timeAndCaller } from "./history.js";
import { MAX_RESTORED_KEYS, restoreKeys } from "./restore.js";

/** @import { Bytes } from "../../data/bytes.js" */
/** @import { Row, TablePage } from "../../data/live.js" */
/** @import { Page } from "../../data/pages.js" */
/** @import { Deletion } from "./restore.js" */

const COLUMNS = [
  { title: "Key", class: "wide" },
  { title: "Last value", class: "wide" },
  { title: "Revision", class: "number" },
  "Local time",
  "Deleted by",
  { title: "Restore", class: "controls" },
];
// A member must search the history of all keys. This rate keeps that work at about 1 % of a core.
const EXAMINED_PER_SECOND = 2000;

/**
 * @param {Page} page
 * @param {Bytes} prefix
 */
export function deletedPage({ permissions, signal }, prefix) {
  const messages = h("div", { class: "data-messages" });
  let isBusy = false;

  /**
   * @param {number} revision
   * @param {Deletion | null} only The one key to restore, or null for all keys that were deleted from `revision` on.
   */
  async function restore(revision, only) {
    if (isBusy) return;
    isBusy = true;
    replace(messages, notice("info", "Preparing the preview…"));
    try {
      const query = { prefix, since: revision - 1 };
      const entries = only ? [only] : (await readDeletions(query, MAX_RESTORED_KEYS + 1, signal)).entries;
      await restoreKeys(entries, revision, { signal, messages });
    } catch (error) {
      replace(messages, errorNotice(error, "No keys were restored."));
    }
    isBusy = false;
    messages.scrollIntoView({ block: "nearest" });
    list.refresh();
  }

  /**
   * @param {Deletion} entry
   * @param {number} index
   * @param {Deletion[]} entries
   * @returns {Row}
   */
  function row(entry, index, entries) {
    const { key, delete_revision: revision } = entry;
    /** @type {(text: string, label: string, only: Deletion | null) => HTMLElement} */
    const button = (text, label, only) =>
      h(
        "button",
        { type: "button", class: "small", "aria-label": label, onclick: () => restore(revision, only) },
        text,
      );
    const startsGroup = entries[index - 1]?.delete_revision !== revision;
    const actions = h(
      "div",
      { class: "row" },
      entry.lease && h("span", { class: "muted" }, "Had a lease"),
      !entry.lease && permissions.mayWrite(key) && button("Restore…", `Restore ${showKey(key)}`, entry),
      startsGroup &&
        permissions.mayWrite(prefix) &&
        button("All since…", `Restore all since revision ${revision}`, null),
    );
    const cells = [nameLink("keys", "key", key), preview(entry), revision, ...timeAndCaller(entry), actions];
    return { id: `${revision} ${showKey(key)}`, cells };
  }

  /** @type {(start: string | undefined, signal: AbortSignal) => Promise<TablePage<string>>} */
  async function read(start, running) {
    const { entries, examined, next, compacted } = await readDeletions({ prefix, start }, PAGE_SIZE, running);
    const waitSeconds = Math.floor(examined / EXAMINED_PER_SECOND);
    const notes = [
      compacted > 0 && `Deletions up to revision ${compacted} have been compacted; see oarlock undo --archive`,
      waitSeconds > 0 && `Updated every ${formatDuration(waitSeconds + 1)} because the history is long`,
    ];
    return { rows: entries.map(row), next, summary: notes.filter(Boolean).join(" · "), waitSeconds };
  }

  const empty = "The retained history has no deleted keys with this prefix.";
  const list = pagedTable({ label: "Deleted keys", columns: COLUMNS, empty, signal }, read);
  const back = h("a", { href: href("keys", { prefix: showKey(prefix) }) }, "Show existing keys");
  return [
    h("div", { class: "toolbar" }, h("h2", {}, "Deleted keys"), back),
    messages,
    h("section", { class: "card stack" }, pathLinks(prefix), list.element),
  ];
}

/**
 * Reads up to `limit` deletions, with as many requests as that takes.
 * @param {{prefix: Bytes, since?: number, start?: string | undefined}} search
 * @param {number} limit
 * @param {AbortSignal} signal
 */
async function readDeletions({ start, ...search }, limit, signal) {
  /** @type {Deletion[]} */
  const entries = [];
  let examined = 0;
  for (;;) {
    const query = { ...search, start, limit: Math.min(PAGE_SIZE, limit - entries.length) };
    const part = await getJson("v1/deleted", { query, signal });
    for (const entry of part.entries) entries.push({ ...entry, key: bytesIn(entry, "key") });
    examined += part.examined;
    start = part.next_start;
    if (!start || entries.length === limit) {
      return { entries, examined, next: start ?? null, compacted: part.compact_revision };
    }
  }
}
