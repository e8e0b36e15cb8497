/** Shows one key with its value, its lease and its history, and lets the user edit or delete it. */

import { showKey } from "../../data/bytes.js";
import { keepUpdated } from "../../data/live.js";
import { leaseLink } from "../../data/names.js";
import { pathLinks } from "../../data/path.js";
import { valueViewer } from "../../data/values.js";
import { writeError } from "../../data/writes.js";
import { getJson } from "../../lib/api.js";
import { runChange } from "../../lib/changes.js";
import { h, replace, update } from "../../lib/dom.js";
import { takeKeptDraft } from "../../lib/unsaved.js";
import { confirmDialog, notice } from "../../lib/widgets.js";
import { keyEditor } from "./editor.js";
import { historyCard } from "./history.js";
import { describeExpiry, readLease } from "./lease_pages.js";
import { deleteKey, lockOf, readKey } from "./store.js";

/** @import { Bytes } from "../../data/bytes.js" */
/** @import { Page } from "../../data/pages.js" */
/** @import { Edit } from "./editor.js" */
/** @import { Item } from "./store.js" */

const BYTES_PER_SECOND = 256 << 10; // This limits the traffic for a large value that changes all the time.

/**
 * @param {Page} page
 * @param {Bytes} key
 */
export function keyPage(page, key) {
  const { permissions, signal } = page;
  const mayWrite = permissions.mayWrite(key);
  /** @type {Item | null} */
  let item = null;
  /** @type {{base: Item | null} | null} */
  let draft = null;
  let hasLoaded = false;
  const viewer = valueViewer("Current value");
  const facts = h("dl", { class: "facts" });
  const expiry = h("dd");
  const detail = h("div", { class: "keys-detail", hidden: true }, viewer.element, facts);
  const missing = h("p", { class: "empty", hidden: true }, "This key does not exist.");
  const [messages, warning, editing] = [0, 1, 2].map(() => h("div", { class: "data-messages" }));
  const editButton = h("button", { type: "button", class: "primary", onclick: () => edit(item) });
  const deleteButton = h(
    "button",
    { type: "button", class: "danger", onclick: () => runChange([actions], remove, messages) },
    "Delete…",
  );
  /** @type {HTMLFieldSetElement} */
  const actions = h("fieldset", { class: "row keys-actions", hidden: true }, deleteButton, editButton);

  const live = keepUpdated(signal, async (running) => {
    const { changes } = await getJson("v1/history", { query: { key, limit: 1 }, signal: running });
    const latest = changes[0]?.type === "put" ? changes[0].mod_revision : undefined;
    const hasChanged = latest !== item?.mod_revision;
    if (hasChanged) show(latest ? await readKey(key, running) : null);
    hasLoaded = true;
    showState();
    if (item?.lease && permissions.mayUseLeaseOf(key))
      update(expiry, describeExpiry(await readLease(item.lease, running)));
    return hasChanged && item ? Math.floor(item.value.length / BYTES_PER_SECOND) : 0;
  });
  const history = historyCard(page, key, mayWrite ? edit : null);

  /** @param {Item | null} found */
  function show(found) {
    if (found?.lease !== item?.lease) replace(expiry);
    item = found;
    if (!item) return;
    viewer.show(item.value);
    const mayUseLease = permissions.mayUseLeaseOf(key);
    replace(
      facts,
      [h("dt", {}, "Modified at revision"), h("dd", {}, item.mod_revision)],
      [h("dt", {}, "Created at revision"), h("dd", {}, item.create_revision)],
      [h("dt", {}, "Version"), h("dd", {}, item.version)],
      [h("dt", {}, "Lease"), h("dd", {}, leaseLink(item.lease, mayUseLease) ?? "None")],
      item.lease && mayUseLease && [h("dt", {}, "Expires"), expiry],
    );
  }

  function showState() {
    if (!hasLoaded) return;
    detail.hidden = deleteButton.hidden = !item;
    missing.hidden = !!item;
    actions.hidden = !mayWrite;
    editButton.disabled = deleteButton.disabled = draft !== null;
    update(editButton, item ? "Edit" : "Create");
    const isOutdated = draft !== null && draft.base?.mod_revision !== item?.mod_revision;
    update(warning, isOutdated && notice("warn", "This key has changed since you started to edit it."));
  }

  /**
   * Opens the editor. Returns false if a different change is in progress.
   * @param {Item | null} version The version whose value the editor starts with.
   */
  function edit(version) {
    if (draft || actions.disabled || !hasLoaded) return false;
    open({
      key,
      asksForKey: false,
      base: item,
      value: version?.value ?? new Uint8Array(),
      earlierLease: version?.lease,
    });
    return true;
  }

  /** @param {Edit} wanted */
  function open(wanted) {
    draft = { base: wanted.base };
    const editor = keyEditor(page, wanted, edited);
    replace(messages);
    replace(editing, editor.element);
    showState();
    editor.focus();
  }

  /** @param {{item: Item} | null} saved */
  function edited(saved) {
    draft = null;
    if (saved) show(saved.item);
    replace(editing);
    replace(messages, saved && notice("good", "The key was saved."));
    refresh();
    editButton.focus();
  }

  async function remove() {
    const base = item;
    if (!base) return;
    const message = h(
      "div",
      { class: "stack" },
      h("p", {}, `This deletes the key unless it has changed since revision ${base.mod_revision}:`),
      h("pre", { class: "data-name" }, showKey(key)),
      lockOf({ ...base, key }) &&
        notice("warn", "This key belongs to a lock or election, which its client then loses."),
    );
    if (!(await confirmDialog({ title: "Delete 1 key?", message, action: "Delete 1 key", signal }))) return;
    replace(messages);
    try {
      if (await deleteKey(key, base, { signal, messages })) {
        show(null);
        replace(messages, notice("good", "The key was deleted."));
      } else replace(messages, notice("bad", "The key was not deleted, because it has changed in the meantime."));
    } catch (error) {
      replace(messages, writeError(error, "The key was not deleted."));
    }
    refresh();
  }

  function refresh() {
    showState();
    live.refresh();
    history.refresh();
  }

  const title = h("div", { class: "toolbar" }, h("h2", { class: "data-name data-title" }, showKey(key)), actions);
  const card = h("section", { class: "card stack" }, title, live.problems, detail, missing);
  const kept = takeKeptDraft();
  if (kept) open(kept);
  return [pathLinks(key), messages, card, warning, editing, history.element];
}
