/** Lists the deleted keys with a prefix, latest deletion first, and offers to restore them. */

import { bytesIn, showKey } from "../../data/bytes.js";
import { PAGE_SIZE, pagedTable, TEXT_NOTATION } from "../../data/live.js";
import { nameLink, prefixForm } from "../../data/names.js";
import { pathLinks } from "../../data/path.js";
import { preview } from "../../data/values.js";
import { getJson } from "../../lib/api.js";
import { runChange } from "../../lib/changes.js";
import { h, replace } from "../../lib/dom.js";
import { formatDuration } from "../../lib/format.js";
import { href } from "../../lib/routes.js";
import { errorNotice, notice } from "../../lib/widgets.js";
import { timeAndCaller } from "./history.js";
import { MAX_RESTORED_KEYS, restoreKeys, tooManyKeys } from "./restore.js";

/** @import { Bytes } from "../../data/bytes.js" */
/** @import { Row, TablePage } from "../../data/live.js" */
/** @import { Page } from "../../data/pages.js" */
/** @import { Deletion } from "./restore.js" */
/** @typedef {Deletion | "revision" | "since"} Scope One key, the keys of one revision, or those and all later ones. */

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

  /**
   * @param {number} revision
   * @param {Scope} scope
   */
  async function restore(revision, scope) {
    replace(messages, notice("info", "Preparing the preview…"));
    try {
      const { wanted, leased } =
        typeof scope === "object"
          ? { wanted: [scope], leased: 0 }
          : await readRestorable(prefix, revision, scope === "since" ? Infinity : revision, signal);
      if (wanted.length > MAX_RESTORED_KEYS) replace(messages, tooManyKeys(prefix, revision));
      else await restoreKeys(wanted, leased, { signal, messages });
    } catch (error) {
      replace(messages, errorNotice(error, "No keys were restored."));
    }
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
    /** @type {(text: string, label: string, scope: Scope) => HTMLElement} */
    const button = (text, label, scope) =>
      h(
        "button",
        {
          type: "button",
          class: "small",
          "aria-label": label,
          onclick: () => runChange([controls], () => restore(revision, scope), messages),
        },
        text,
      );
    const startsGroup = entries[index - 1]?.delete_revision !== revision;
    const mayHaveMore =
      (entries[index + 1]?.delete_revision ?? (entries.length === PAGE_SIZE && revision)) === revision;
    const actions = h(
      "div",
      { class: "row" },
      entry.lease && h("span", { class: "muted" }, "Had a lease"),
      !entry.lease && permissions.mayWrite(key) && button("Restore…", `Restore ${showKey(key)}`, entry),
      startsGroup &&
        mayHaveMore &&
        permissions.mayWrite(prefix) &&
        button("This deletion…", `Restore this deletion, revision ${revision}`, "revision"),
      startsGroup &&
        permissions.mayWrite(prefix) &&
        button("All since…", `Restore all since revision ${revision}`, "since"),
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
  const list = pagedTable({ label: "Deleted keys", columns: COLUMNS, empty, signal, inAddress: TEXT_NOTATION }, read);
  const controls = h("fieldset", { class: "data-fields" }, list.element);
  const back = h("a", { href: href("keys", { prefix: showKey(prefix) }) }, "Show existing keys");
  return [
    h("div", { class: "toolbar" }, h("h2", {}, "Deleted keys"), back),
    h("div", { class: "toolbar" }, prefixForm("keys", prefix, "deleted")),
    messages,
    h("section", { class: "card stack" }, pathLinks(prefix), controls),
  ];
}

/**
 * Reads the deletions from revision `first` to `last`, until there are too many to restore. The keys that had a lease
 * are only counted, because they are never restored.
 * @param {Bytes} prefix
 * @param {number} first
 * @param {number} last
 * @param {AbortSignal} signal
 */
async function readRestorable(prefix, first, last, signal) {
  /** @type {Deletion[]} */
  const wanted = [];
  let leased = 0;
  /** @type {string | undefined} */
  let start;
  do {
    const { entries, next } = await readDeletions({ prefix, since: first - 1, start }, PAGE_SIZE, signal);
    for (const entry of entries.filter((one) => one.delete_revision <= last)) {
      if (entry.lease) leased++;
      else wanted.push(entry);
    }
    start = next ?? undefined;
  } while (start && wanted.length <= MAX_RESTORED_KEYS);
  return { wanted, leased };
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
