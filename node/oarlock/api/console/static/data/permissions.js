/** Finds out what the user's token allows, so that the views offer only those actions. The member enforces it. */

import { getJson } from "../lib/api.js";
import { listIn, startsWith } from "./bytes.js";

/** @import { Bytes } from "./bytes.js" */

export class Permissions {
  /** @param {Record<string, any>} response The response of `GET /v1/permissions`. */
  constructor(response) {
    /** @type {boolean} */
    this.admin = response.admin;
    this.read = listIn(response, "read");
    this.write = listIn(response, "write");
    this.lock = listIn(response, "lock");
    /** @type {string[]} */
    this.calls = response.call;
  }

  isEmpty() {
    return !this.admin && [this.read, this.write, this.lock, this.calls].every((list) => list.length === 0);
  }

  /** @param {Bytes} key */
  mayRead(key) {
    return this.admin || this.read.some((prefix) => startsWith(key, prefix));
  }

  /** @param {Bytes} key */
  mayWrite(key) {
    return this.admin || this.write.some((prefix) => startsWith(key, prefix));
  }

  /**
   * Returns true if the token may use the lease of this key.
   * @param {Bytes} key
   */
  mayUseLeaseOf(key) {
    return this.mayWrite(key) || this.lock.some((prefix) => startsWith(key, prefix));
  }

  /** @param {string} name */
  mayCall(name) {
    return this.admin || this.calls.includes(name) || this.calls.includes("*");
  }
}

/** @param {AbortSignal} signal */
export async function readPermissions(signal) {
  return new Permissions(await getJson("v1/permissions", { signal }));
}
