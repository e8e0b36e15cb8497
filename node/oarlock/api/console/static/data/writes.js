/**
 * Sends writes, and lets the user resolve a write whose outcome is unknown.
 *
 * - Every write has an idempotency key, so it takes effect at most once.
 * - An error such as `no_leader` does not reveal what happened to an earlier attempt. That is true even for the page's
 *   first attempt, because a browser repeats a request without notice if a reused connection closes.
 * - A write continues if the user leaves the page. If it then fails, the frame reports the failure.
 * - A sign-in closes the page, and a closed page starts no write or retry. No write is thus sent with a later token.
 */

import { ApiError, requestText, serverTime } from "../lib/api.js";
import { byId, h, replace } from "../lib/dom.js";
import { errorNotice, notice } from "../lib/widgets.js";
import { toHex } from "./bytes.js";

/** @import { RequestOptions } from "../lib/api.js" */

const TIMEOUT_SECONDS = 60;
const TEMPORARY_STATUSES = [408, 429, 503];
const LEFT = "You left a page before your change was confirmed. ";
const TOKEN_REJECTED =
  "Your last change was not applied, because the token was rejected. Repeat it if you still want it.";

/** The outcome of a write is unknown, and there will be no further retry. */
class Unresolved extends Error {}

/**
 * Sends a write, and returns the body of its response. While the outcome is unknown, `messages` offers a retry.
 * @param {string} method
 * @param {string} path
 * @param {RequestOptions & {signal: AbortSignal}} options The signal fires when the user leaves the page.
 * @param {HTMLElement} messages
 */
export async function write(method, path, { signal, ...options }, messages) {
  signal.throwIfAborted();
  const headers = { ...options.headers, "idempotency-key": uuid7() };
  const progress = notice("info", "Sending the change…");
  progress.role = "status";
  function attempt() {
    if (!messages.hasChildNodes()) messages.append(progress);
    return requestText(method, path, { ...options, headers, timeoutSeconds: TIMEOUT_SECONDS });
  }
  try {
    return await repeatUntilKnown(attempt, messages, signal);
  } catch (error) {
    if (error instanceof ApiError && error.status === 401) showInFrame(notice("warn", TOKEN_REJECTED));
    else if (signal.aborted) showInFrame(writeError(error, "It was not applied."), LEFT);
    throw error;
  } finally {
    progress.remove();
  }
}

/**
 * Shows an error that `write` has thrown.
 * @param {unknown} error
 * @param {string} summary The sentence for a write that has certainly not taken effect.
 */
export function writeError(error, summary) {
  if (!(error instanceof Unresolved)) return errorNotice(error, summary);
  return errorNotice(error, "The outcome is still unknown, so check the data before you try again.", "warn");
}

/**
 * @param {() => Promise<string>} attempt
 * @param {HTMLElement} messages
 * @param {AbortSignal} signal
 */
async function repeatUntilKnown(attempt, messages, signal) {
  for (let isRetry = false; ; isRetry = true) {
    try {
      return await attempt();
    } catch (error) {
      if (!(error instanceof ApiError) || rulesOutEveryAttempt(error, isRetry)) throw error;
      const canRetry = error.code !== "idempotency_expired";
      if (!canRetry || !(await askForRetry(error, messages, signal))) throw new Unresolved(error.message);
    }
  }
}

/**
 * A result from the cluster's log holds for every attempt. Any other permanent error, such as `forbidden`, holds for a
 * request that the browser has just repeated, but its cause may have arisen while the user waited to retry.
 * @param {ApiError} error
 * @param {boolean} isRetry
 */
function rulesOutEveryAttempt({ outcome, status, code }, isRetry) {
  if (outcome !== "not_applied" || TEMPORARY_STATUSES.includes(status)) return false;
  return !isRetry || [404, 409, 412].includes(status) || ["machine_error", "invalid_argument"].includes(code);
}

/**
 * @param {ApiError} error
 * @param {HTMLElement} messages
 * @param {AbortSignal} signal
 * @returns {Promise<boolean>}
 */
function askForRetry(error, messages, signal) {
  return new Promise((resolve) => {
    /** @param {boolean} retry */
    const choose = (retry) => () => {
      signal.removeEventListener("abort", stop);
      replace(messages);
      resolve(retry);
    };
    const stop = choose(false);
    if (signal.aborted) return resolve(false);
    signal.addEventListener("abort", stop);
    const retry = h("button", { type: "button", onclick: choose(true) }, "Retry");
    const question = h(
      "div",
      { class: "notice warn data-question", role: "alert" },
      h(
        "p",
        {},
        h("strong", {}, "The outcome is unknown."),
        " A retry is safe, because it cannot apply the change twice.",
      ),
      h("p", {}, `Cause: ${error.message}`),
      h("div", { class: "row" }, retry, h("button", { type: "button", onclick: stop }, "Stop trying")),
    );
    replace(messages, question);
    retry.focus();
  });
}

/**
 * Shows a message that outlasts its page.
 * @param {HTMLElement} failure
 * @param {string} [introduction]
 */
export function showInFrame(failure, introduction = "") {
  function onclick() {
    failure.remove();
    byId("frame-main").focus({ preventScroll: true });
  }
  const dismiss = h("button", { type: "button", class: "small", onclick }, "Dismiss");
  failure.role = "alert";
  failure.prepend(introduction);
  failure.append(" ", dismiss);
  byId("frame-messages").append(failure);
}

/** Returns a UUIDv7, whose timestamp lets the cluster reject a retry that comes after it has forgotten the key. */
function uuid7() {
  const bytes = crypto.getRandomValues(new Uint8Array(10));
  bytes[0] = 0x70 | (bytes[0] & 0x0f);
  bytes[2] = 0x80 | (bytes[2] & 0x3f);
  const digits = serverTime().toString(16).padStart(12, "0") + toHex(bytes, "");
  return digits.replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}
