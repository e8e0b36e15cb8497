/** Shows one lease with its keys, and the list of all leases. A lease ID is always a string, because it has 64 bits. */

import { listIn, showKey } from "../../data/bytes.js";
import { keepUpdated, liveTable, PAGE_SIZE, pagedTable, TEXT_NOTATION } from "../../data/live.js";
import { leaseLink, nameLink } from "../../data/names.js";
import { pathLinks } from "../../data/path.js";
import { ApiError, getJson } from "../../lib/api.js";
import { h, update } from "../../lib/dom.js";
import { formatCount, formatDuration } from "../../lib/format.js";

/** @import { TablePage } from "../../data/live.js" */
/** @import { Page } from "../../data/pages.js" */
/** @typedef {{lease: string, ttl_seconds: number, remaining_seconds: number, more?: boolean}} Lease */

/**
 * Returns null if the lease does not exist.
 * @param {string} id
 * @param {AbortSignal} signal
 * @returns {Promise<Lease | null>}
 */
export async function readLease(id, signal) {
  try {
    return await getJson(`v1/leases/${id}`, { signal });
  } catch (error) {
    if (error instanceof ApiError && error.code === "lease_not_found") return null;
    throw error;
  }
}

/** @param {Lease | null} lease */
export function describeExpiry(lease) {
  if (!lease) return "The lease has expired or been revoked.";
  return `In ${formatDuration(lease.remaining_seconds)} unless renewed (TTL ${formatDuration(lease.ttl_seconds)})`;
}

/**
 * @param {Page} page
 * @param {string} id
 */
export function leasePage({ signal, permissions }, id) {
  if (!/^[0-9a-f]{1,16}$/i.test(id)) throw new Error("a lease ID consists of up to 16 hexadecimal digits");
  const facts = h("dl", { class: "facts" });
  const keys = liveTable("Keys of the lease", ["Key"], "No keys are attached to this lease.");
  const live = keepUpdated(signal, async (running) => {
    const lease = await readLease(id, running);
    const attached = lease ? listIn(lease, "keys") : [];
    const count = `${lease?.more ? "More than " : ""}${formatCount(attached.length, "key")}`;
    update(
      facts,
      h("dt", {}, "Expires"),
      h("dd", {}, describeExpiry(lease)),
      h("dt", {}, "Attached"),
      h("dd", {}, count),
    );
    keys.show(
      attached.map((key) => {
        const name = showKey(key);
        const cell = permissions.mayRead(key) ? nameLink("keys", "key", key) : h("span", { class: "data-name" }, name);
        return { id: name, cells: [cell] };
      }),
    );
    return lease ? 0 : 60;
  });
  const title = h("h2", {}, "Lease ", h("span", { class: "mono data-title" }, id));
  return [
    pathLinks(new Uint8Array()),
    h("section", { class: "card stack" }, title, live.problems, facts, keys.element),
  ];
}

/** @param {Page} page */
export function leasesPage({ signal }) {
  /**
   * @param {string | undefined} after
   * @param {AbortSignal} running
   * @returns {Promise<TablePage<string>>}
   */
  async function read(after, running) {
    /** @type {{leases: Lease[]}} */
    const { leases } = await getJson("v1/leases", { query: { after }, signal: running });
    const rows = leases
      .slice(0, PAGE_SIZE)
      .map(({ lease, ttl_seconds }) => ({ id: lease, cells: [leaseLink(lease, true), formatDuration(ttl_seconds)] }));
    return { rows, next: leases.length > PAGE_SIZE ? leases[PAGE_SIZE - 1].lease : null };
  }

  const list = pagedTable(
    { label: "Leases", columns: ["Lease", "TTL"], empty: "There are no leases.", signal, inAddress: TEXT_NOTATION },
    read,
  );
  return [pathLinks(new Uint8Array()), h("section", { class: "card stack" }, h("h2", {}, "Leases"), list.element)];
}
