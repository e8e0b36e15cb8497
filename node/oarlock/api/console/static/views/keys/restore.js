/**
 * Restores deleted keys after a preview (safety rule 55, undo).
 *
 * A key that had a lease is never restored. The cluster rejects a transaction if one of its keys has been written since
 * the deletion.
 */

import { showKey, toBase64 } from "../../data/bytes.js";
import { preview } from "../../data/values.js";
import { showInFrame, write, writeError } from "../../data/writes.js";
import { h, replace } from "../../lib/dom.js";
import { formatCount } from "../../lib/format.js";
import { confirmDialog, notice, table } from "../../lib/widgets.js";
import { readKey } from "./store.js";

/** @import { Bytes } from "../../data/bytes.js" */
/** @import { Writer } from "./store.js" */
/** @typedef {{key: Bytes, delete_revision: number, lease?: string, size?: number, time_ms?: number}} Deletion */

export const MAX_RESTORED_KEYS = 2000;
const PREVIEW_KEYS = 10;
const BATCH_KEYS = 128;
const BATCH_BYTES = 1 << 20;
const KUBERNETES_PREFIX = "/registry/";

/**
 * Shows the command for a restore that exceeds the console's limit.
 * @param {Bytes} prefix
 * @param {number} revision The revision of the earliest deletion.
 */
export function tooManyKeys(prefix, revision) {
  const shown = showKey(prefix);
  // The escapes of the console's notation are those of a shell's $'...'.
  const quoted = /^[\w/.:-]+$/.test(shown) ? shown : `$'${shown.replaceAll("'", "\\'")}'`;
  const keys = shown ? `${shown.startsWith("-") ? "-- " : ""}${quoted}` : "--all";
  return notice(
    "warn",
    `The console restores at most ${formatCount(MAX_RESTORED_KEYS, "key")} at a time. `,
    "Choose a longer prefix, or restore this deletion and all later ones with ",
    h("code", {}, `oarlock undo --revision ${revision - 1} --only-deleted ${keys}`),
  );
}

/**
 * @param {Deletion[]} wanted The deletions of keys without a lease, latest first.
 * @param {number} leased The number of keys that are skipped.
 * @param {Writer} writer
 */
export async function restoreKeys(wanted, leased, writer) {
  const { signal, messages } = writer;
  if (wanted.length === 0) {
    return replace(messages, notice("info", "Nothing can be restored, because the keys had a lease or exist again."));
  }
  const [batches, keys] = [inBatches(wanted), formatCount(wanted.length, "key")];
  const message = describe(wanted, leased, batches.length);
  replace(messages);
  if (
    !(await confirmDialog({ title: `Restore ${keys}?`, message, action: `Restore ${keys}`, danger: false, signal }))
  ) {
    return;
  }
  let restored = 0;
  const progress = () => `Restored ${restored} of ${keys}.`;
  try {
    for (const batch of batches) {
      replace(messages, notice("info", `${progress()} Keep this page open…`));
      const changed = await restoreBatch(batch, writer);
      if (changed) {
        const reason = `The restore stopped, because ${showKey(changed.key)} has changed since its deletion.`;
        return replace(messages, notice("warn", `${progress()} ${reason}`));
      }
      restored += batch.length;
    }
    replace(messages, notice("good", `Restored ${keys}.`));
  } catch (error) {
    replace(messages, writeError(error, progress()));
    if (signal.aborted) showInFrame(notice("warn", `The restore stopped, because its page was closed. ${progress()}`));
  }
}

/**
 * @param {Deletion[]} wanted
 * @param {number} leased
 * @param {number} transactions
 */
function describe(wanted, leased, transactions) {
  const rows = wanted
    .slice(0, PREVIEW_KEYS)
    .map((entry) => h("tr", {}, h("td", { class: "data-name" }, showKey(entry.key)), h("td", {}, preview(entry))));
  return h(
    "div",
    { class: "stack keys-restore" },
    h("p", {}, "Each key gets the value that it had when it was deleted."),
    table("Keys to restore", ["Key", "Value"], h("tbody", {}, rows)),
    wanted.length > rows.length && h("p", { class: "muted" }, `The table shows the first ${rows.length} keys.`),
    leased > 0 && notice("info", `The restore skips ${formatCount(leased, "key")} that had a lease.`),
    transactions > 1 && notice("warn", `The restore is not atomic, because it needs ${transactions} transactions.`),
  );
}

/**
 * A member omits the sizes after several large values. Such a key gets its own batch. So does a Kubernetes object,
 * because a client that resumes a watch would miss the other objects of the same revision.
 * @param {Deletion[]} entries
 */
function inBatches(entries) {
  /** @type {Deletion[][]} */
  const batches = [];
  let bytes = 0;
  for (const entry of entries) {
    const valueBytes = showKey(entry.key).startsWith(KUBERNETES_PREFIX) ? BATCH_BYTES : entry.size;
    const [last, size] = [batches.at(-1), entry.key.length + (valueBytes ?? BATCH_BYTES)];
    if (last && last.length < BATCH_KEYS && bytes + size <= BATCH_BYTES) {
      last.push(entry);
      bytes += size;
    } else {
      batches.push([entry]);
      bytes = size;
    }
  }
  return batches;
}

/**
 * Restores all keys of a batch, or writes nothing and returns a key that has changed.
 * @param {Deletion[]} batch The deletions, latest first.
 * @param {Writer} writer
 * @returns {Promise<Deletion | undefined>}
 */
async function restoreBatch(batch, { signal, messages }) {
  const changes = [];
  for (const { key, delete_revision: revision } of batch) {
    const item = await readKey(key, signal, revision - 1);
    if (!item) throw new Error(`${showKey(key)} did not exist at revision ${revision - 1}`);
    changes.push({ key_b64: toBase64(key), value_b64: toBase64(item.value), mod_revision: 0 });
  }
  const json = { since: batch[0].delete_revision, changes };
  const result = JSON.parse(await write("POST", "v1/revert", { json, signal }, messages));
  return batch[result.conflicts[0]];
}
