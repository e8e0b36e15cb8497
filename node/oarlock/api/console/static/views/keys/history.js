/** Lists the changes of a key with their times and callers, and shows the value of an earlier version. */

import { showInvisible } from "../../data/bytes.js";
import { pagedTable } from "../../data/live.js";
import { preview, valueViewer } from "../../data/values.js";
import { getJson } from "../../lib/api.js";
import { h, replace } from "../../lib/dom.js";
import { formatBytes } from "../../lib/format.js";
import { badge, errorNotice, notice, timestamp } from "../../lib/widgets.js";
import { readKey } from "./store.js";

/** @import { Bytes } from "../../data/bytes.js" */
/** @import { Row, TablePage } from "../../data/live.js" */
/** @import { Page } from "../../data/pages.js" */

const PAGE_SIZE = 10;
const COLUMNS = [
  "Revision",
  "Change",
  "Local time",
  "Caller",
  { title: "Value", class: "wide" },
  { title: "Size", class: "number" },
  { title: "Show", class: "number controls" },
];
/** @type {Record<string, string>} The text for each `caller_type`, if the response does not name the caller. */
const UNNAMED_CALLERS = {
  token: "(another token)",
  anonymous: "(anonymous)",
  lease_expiry: "(lease expiry)",
  cluster: "(cluster)",
};

/**
 * @param {Page} page
 * @param {Bytes} key
 * @param {((earlier: import("./store.js").Item) => boolean) | null} edit Opens the editor with an earlier version, and
 *   returns false if it cannot. It is null if the key is read-only.
 */
export function historyCard({ signal }, key, edit) {
  const selected = h("div", { class: "data-messages data-viewer" });
  let compactRevision = 0;
  let wanted = 0;

  /** @param {number} revision */
  async function select(revision) {
    wanted = revision;
    try {
      // The oldest version may have been written before the compaction revision, at which it can still be read.
      const item = await readKey(key, signal, Math.max(revision, compactRevision));
      if (wanted !== revision) return;
      if (item?.mod_revision !== revision) throw new Error("this version has been compacted");
      const refusal = h("div", { class: "data-messages" });
      const restore = () =>
        replace(refusal, !edit?.(item) && notice("bad", "Finish or cancel your current change first."));
      const reuse = edit && h("button", { type: "button", onclick: restore }, "Restore in the editor");
      const title = h("h3", { class: "data-heading", tabindex: -1 }, `Revision ${revision}`);
      replace(
        selected,
        h("div", { class: "toolbar" }, title, reuse),
        refusal,
        valueViewer("Earlier value", item.value).element,
      );
      title.focus();
    } catch (error) {
      if (wanted === revision) replace(selected, errorNotice(error, `Revision ${revision} could not be read.`));
    }
  }

  /**
   * @param {Record<string, any>} change
   * @returns {Row}
   */
  function row(change) {
    const revision = change.mod_revision;
    const id = `${revision} ${change.version}`;
    if (change.type === "delete") return { id, cells: [revision, badge("bad", "Deleted"), ...timeAndCaller(change)] };
    const kind = change.version === 1 ? badge("good", "Created") : badge("neutral", "Modified");
    const label = `Show revision ${revision}`;
    const show = h(
      "button",
      { type: "button", class: "small", "aria-label": label, onclick: () => select(revision) },
      "Show",
    );
    const size = "size" in change && formatBytes(change.size);
    return { id, cells: [revision, kind, ...timeAndCaller(change), preview(change), size, show] };
  }

  /**
   * @param {number | undefined} before
   * @param {AbortSignal} running
   * @returns {Promise<TablePage<number>>}
   */
  async function read(before, running) {
    const found = await getJson("v1/history", { query: { key, before, limit: PAGE_SIZE }, signal: running });
    compactRevision = found.compact_revision;
    const notes = [
      compactRevision > 0 && `The history before revision ${compactRevision} has been compacted.`,
      !found.recording && "Times and callers are not recorded until cluster version 5 is active.",
    ];
    const summary = notes.filter(Boolean).join(" ");
    return { rows: found.changes.map(row), next: found.more ? found.changes.at(-1).mod_revision : null, summary };
  }

  const list = pagedTable({ label: "History", columns: COLUMNS, empty: "No changes are recorded.", signal }, read);
  const element = h("section", { class: "card stack" }, h("h2", {}, "History"), list.element, selected);
  return { element, refresh: list.refresh };
}

/** @param {{time_ms?: number, caller_type?: string, caller?: string}} change */
export function timeAndCaller({ time_ms, caller_type = "", caller }) {
  const unnamed = UNNAMED_CALLERS[caller_type] ?? "(unknown)";
  return [
    time_ms === undefined ? h("span", { class: "muted" }, "(unknown)") : timestamp(time_ms),
    caller ? h("span", { class: "data-name" }, showInvisible(caller)) : h("span", { class: "muted" }, unnamed),
  ];
}
