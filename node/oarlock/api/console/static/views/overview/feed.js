/**
 * Follows the overview API, with one series of requests for the header and the Overview view.
 *
 * While a listener is live, each request waits for the next collection, so a new leader is shown without delay.
 * Otherwise, there is a pause between the requests, which leaves the browser's few connections to the other views.
 */

import { getJson, poll } from "../../lib/api.js";
import { sleep, successiveSignals } from "../../lib/timing.js";

/** @import { Overview } from "./model.js" */

/**
 * @typedef {object} Listener
 * @property {boolean} isLive
 * @property {(overview: Overview) => void} onOverview
 * @property {(error: unknown) => void} onError
 */

const TIMEOUT_SECONDS = 5; // A member responds within three seconds, even if its peers do not.
const RETRY_SECONDS = 0.5;
const PAUSE_SECONDS = 3;

/** @type {Set<Listener>} */
const listeners = new Set();
const nextSignal = successiveSignals(new AbortController().signal);

/**
 * @param {Listener} listener
 * @param {AbortSignal} [leaving] Removes the listener.
 */
export function followOverview(listener, leaving) {
  listeners.add(listener);
  leaving?.addEventListener("abort", () => listeners.delete(listener));
  const signal = nextSignal(); // The requests start again, so that the new listener does not wait for a pause to end.
  const isLive = () => [...listeners].some((one) => one.isLive);
  /** @type {number | undefined} */
  let after;
  async function next() {
    /** @type {Overview} */
    let overview;
    try {
      overview = await getJson("v1/overview", { query: { after }, signal, timeoutSeconds: TIMEOUT_SECONDS });
    } catch (error) {
      if (!signal.aborted) for (const one of listeners) one.onError(error);
      return sleep(isLive() ? RETRY_SECONDS : PAUSE_SECONDS, signal);
    }
    after = overview.time_ms;
    for (const one of listeners) one.onOverview(overview);
    if (!isLive()) await sleep(PAUSE_SECONDS, signal);
  }
  void poll(next, { seconds: 0, signal, onError: reportError });
}
