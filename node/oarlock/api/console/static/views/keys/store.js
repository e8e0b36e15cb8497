/** Reads and changes keys. Every change is conditional on the state that the user has seen. */

import { bytesIn, showKey, toBase64 } from "../../data/bytes.js";
import { write } from "../../data/writes.js";
import { ApiError, getJson } from "../../lib/api.js";

/** @import { Bytes } from "../../data/bytes.js" */
/** @typedef {{value: Bytes, create_revision: number, mod_revision: number, version: number, lease?: string}} Item */
/** @typedef {{signal: AbortSignal, messages: HTMLElement}} Writer `messages` offers a retry if one is needed. */
/** @typedef {{lease?: string, ttl_seconds?: string}} Expiry A key without either field is permanent. */
/** @typedef {{key: Bytes, lease?: string}} Listed */
/** @typedef {{key: Bytes, isPrefix: boolean}} Target */

export const MAX_OPERATIONS = 128;
const LIST_KEYS = 1000;
const LIST_TIMEOUT_SECONDS = 120;

/**
 * Returns a key's current version or its version at a revision, or null if the key does not exist.
 * @param {Bytes} key
 * @param {AbortSignal} signal
 * @param {number} [revision]
 * @returns {Promise<Item | null>}
 */
export async function readKey(key, signal, revision) {
  try {
    const item = await getJson("v1/kv", { query: { key_b64: toBase64(key), revision }, signal });
    return { ...item, value: bytesIn(item, "value") };
  } catch (error) {
    if (error instanceof ApiError && error.code === "key_not_found") return null;
    throw error;
  }
}

/**
 * Replaces the version `base`, or creates the key if `base` is null. Returns the new version, or null if the key has
 * changed.
 * @param {Bytes} key
 * @param {Bytes} value
 * @param {Item | null} base
 * @param {Expiry} expiry It applies only if `base` has no lease, because a write always keeps that lease.
 * @param {Writer} writer
 * @returns {Promise<Item | null>}
 */
export async function putKey(key, value, base, expiry, { signal, messages }) {
  const query = { key_b64: toBase64(key), ...(base?.lease ? { lease: base.lease } : expiry) };
  /** @type {Record<string, string>} */
  const headers = base ? { "if-match": `"${base.mod_revision}"` } : { "if-none-match": "*" };
  const response = await unlessChanged(write("PUT", "v1/kv", { query, headers, body: value, signal }, messages));
  if (response === null) return null;
  const { revision, lease = query.lease } = JSON.parse(response);
  const version = (base?.version ?? 0) + 1;
  return { value, create_revision: base?.create_revision ?? revision, mod_revision: revision, version, lease };
}

/**
 * Deletes the version `base` of a key. Returns false if the key has changed.
 * @param {Bytes} key
 * @param {Item} base
 * @param {Writer} writer
 */
export async function deleteKey(key, base, { signal, messages }) {
  const headers = { "if-match": `"${base.mod_revision}"` };
  const query = { key_b64: toBase64(key) };
  return (await unlessChanged(write("DELETE", "v1/kv", { query, headers, signal }, messages))) !== null;
}

/**
 * Returns all keys with a prefix at one revision, without their values.
 * @param {Bytes} prefix
 * @param {AbortSignal} signal
 */
export async function listKeys(prefix, signal) {
  const options = { signal, timeoutSeconds: LIST_TIMEOUT_SECONDS };
  /** @type {Listed[]} */
  const keys = [];
  let page = await getJson("v1/kv", { ...options, query: { prefix, keys_only: true, limit: LIST_KEYS } });
  const { revision } = page;
  for (;;) {
    for (const item of page.items) keys.push({ key: bytesIn(item, "key") ?? prefix, lease: item.lease });
    if (!page.more) return { keys, revision };
    page = await getJson(page.next.slice(page.next.indexOf("v1/kv")), options);
  }
}

/**
 * Returns the name of the lock or election that a key holds or waits for, or null. Such a key is `NAME/LEASE`.
 * @param {Listed} listed
 */
export function lockOf({ key, lease }) {
  const suffix = `/${lease}`;
  return lease && showKey(key).endsWith(suffix) ? key.subarray(0, -suffix.length) : null;
}

/**
 * Deletes keys and prefixes atomically, and returns the number of deleted keys. If one of the keys was created after
 * `revision`, deletes nothing and returns null.
 * @param {Target[]} targets
 * @param {number} revision
 * @param {Writer} writer
 * @returns {Promise<number | null>}
 */
export async function deleteListedKeys(targets, revision, { signal, messages }) {
  const conditions = targets.map(({ key, isPrefix }) => ({
    [isPrefix ? "prefix_b64" : "key_b64"]: toBase64(key),
    create_revision: { lt: revision + 1 },
  }));
  const deletions = targets.map(({ key, isPrefix }) => ({
    [isPrefix ? "delete_prefix_b64" : "delete_b64"]: toBase64(key),
  }));
  // biome-ignore lint/suspicious/noThenProperty: The API defines this name, and the object is only sent as JSON.
  const json = { if: conditions, then: deletions };
  /** @type {{succeeded: boolean, results: {deleted: number}[]}} */
  const { succeeded, results } = JSON.parse(await write("POST", "v1/txn", { json, signal }, messages));
  return succeeded ? results.reduce((sum, { deleted }) => sum + deleted, 0) : null;
}

/**
 * Returns null if the key has changed. The end of a lease counts as a change, because it deletes the key.
 * @param {Promise<string>} writing
 */
async function unlessChanged(writing) {
  try {
    return await writing;
  } catch (error) {
    const changes = ["precondition_failed", "key_not_found", "lease_not_found"];
    if (error instanceof ApiError && changes.includes(error.code)) return null;
    throw error;
  }
}
