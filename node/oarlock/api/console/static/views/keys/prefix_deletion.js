/**
 * Deletes the keys with a prefix after a confirmation.
 *
 * Only keys that the confirmation includes are deleted. If a key is created in the meantime, the user is asked again.
 * The keys of locks and elections stay unless the user asks for their deletion.
 */

import { showKey, toBase64 } from "../../data/bytes.js";
import { writeError } from "../../data/writes.js";
import { h, replace } from "../../lib/dom.js";
import { formatCount } from "../../lib/format.js";
import { confirmDialog, notice } from "../../lib/widgets.js";
import { deleteListedKeys, listKeys, lockOf, MAX_OPERATIONS } from "./store.js";

/** @import { Bytes } from "../../data/bytes.js" */
/** @import { Listed, Target, Writer } from "./store.js" */

const NAMED_KEYS = 5;

/**
 * @param {Bytes} prefix
 * @param {Writer} writer
 */
export async function deletePrefix(prefix, writer) {
  const { signal, messages } = writer;
  let deleted = 0;
  const progress = () => `Deleted ${formatCount(deleted, "key")}.`;

  /** @type {(targets: Target[], revision: number) => Promise<boolean>} */
  async function deleteAll(targets, revision) {
    for (let at = 0; at < targets.length; at += MAX_OPERATIONS) {
      const count = await deleteListedKeys(targets.slice(at, at + MAX_OPERATIONS), revision, writer);
      if (count === null) return false;
      deleted += count;
    }
    return true;
  }

  try {
    for (let warning = ""; ;) {
      replace(messages, notice("info", "Counting the keys…"));
      const { keys, revision } = await listKeys(prefix, signal);
      if (keys.length === 0) return replace(messages, notice("info", "There are no keys with this prefix."));
      replace(messages, deleted > 0 && notice("info", progress()));
      const choice = await confirm(prefix, keys, warning, signal);
      if (!choice) return;
      replace(messages, notice("info", "Deleting the keys…"));
      if (await deleteAll(choice.targets, revision)) return replace(messages, notice("good", progress(), choice.note));
      const result = deleted > 0 ? `${progress()} The deletion stopped` : "Nothing was deleted";
      warning = `${result}, because keys were added after they had been counted.`;
    }
  } catch (error) {
    replace(messages, writeError(error, deleted > 0 ? progress() : "No keys were deleted."));
  }
}

/**
 * Returns what the user wants to delete, or null.
 * @param {Bytes} prefix
 * @param {Listed[]} keys
 * @param {string} warning
 * @param {AbortSignal} signal
 */
async function confirm(prefix, keys, warning, signal) {
  const [lockKeys, others] = [keys.filter(lockOf), keys.filter((one) => !lockOf(one))];
  const locks = [...new Set(lockKeys.map((one) => showKey(lockOf(one) ?? one.key)))];
  const leased = others.filter((one) => one.lease).map((one) => showKey(one.key));
  const everything = [{ key: prefix, isPrefix: true }];
  const withoutLocks = locks.length > 0 ? targetsAround(prefix, others, lockKeys) : everything;
  const [counted, held] = [formatCount(others.length, "key"), formatCount(locks.length, "held lock")];
  const includeLocks = h("input", { type: "checkbox" });
  const message = h(
    "div",
    { class: "stack" },
    warning && notice("warn", warning),
    h("p", {}, "This deletes the keys, at every level, that start with this prefix:"),
    h("pre", { class: "data-name" }, showKey(prefix)),
    leased.length > 0 &&
      notice("warn", `This includes ${formatCount(leased.length, "key")} with a lease:`, names(leased)),
    locks.length > 0 && [
      notice(
        "info",
        `The prefix also has ${held}, counting elections. Locks stay unless you select them:`,
        names(locks),
      ),
      h("label", {}, includeLocks, " Also delete the locks, although their holders may continue to run"),
    ],
    withoutLocks.length > MAX_OPERATIONS && notice("warn", "A deletion that keeps these locks is not atomic."),
  );
  const action = others.length > 0 ? `Delete ${counted}` : "Delete the selected locks";
  if (!(await confirmDialog({ title: `${action}?`, message, action, signal }))) return null;
  if (includeLocks.checked || locks.length === 0) return { targets: everything, note: "" };
  return { targets: withoutLocks, note: ` Kept ${held}.` };
}

/** @param {string[]} all */
function names(all) {
  const items = all.slice(0, NAMED_KEYS).map((name) => h("li", { class: "data-name" }, name));
  return h("ul", {}, items, all.length > NAMED_KEYS && h("li", {}, `and ${all.length - NAMED_KEYS} more`));
}

/**
 * Returns the fewest prefixes and keys that cover all of `keys` and none of `kept`.
 * @param {Bytes} prefix
 * @param {Listed[]} keys
 * @param {Listed[]} kept
 */
function targetsAround(prefix, keys, kept) {
  const shared = new Set();
  for (const { key } of kept) {
    for (let end = prefix.length; end <= key.length; end++) shared.add(toBase64(key.subarray(0, end)));
  }
  /** @type {Map<string, Target>} */
  const targets = new Map();
  for (const { key } of keys) {
    let end = prefix.length;
    while (end <= key.length && shared.has(toBase64(key.subarray(0, end)))) end++;
    const start = key.subarray(0, end);
    targets.set(toBase64(start), { key: start, isPrefix: end <= key.length });
  }
  return [...targets.values()];
}
