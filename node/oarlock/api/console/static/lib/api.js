/**
 * Sends all of the console's requests.
 *
 * - A path such as `v1/status` is relative to the member's root, so it also works behind a proxy with a path prefix.
 * - A 401 response opens the sign-in dialog, and a read is then repeated with the new token. A change never waits for
 *   a token. No other failed request is repeated, because a write may have taken effect.
 * - A response that stalls or breaks off is reported like a missing response, so no view waits forever.
 * - Polls and streams stop while the tab is hidden.
 */

import { endGesture } from "./changes.js";
import { queryString } from "./routes.js";
import { currentToken, isSigningIn, requireToken } from "./session.js";
import { sleep, whenVisible } from "./timing.js";

const ROOT = new URL("../../", import.meta.url);
const TIMEOUT_SECONDS = 15;
const RECONNECT_SECONDS = 1;
const HEARTBEAT_SECONDS = 5; // This must be well below TIMEOUT_SECONDS, after which a silent stream has failed.

/** A failed request. The code is `unreachable` and the status is 0 if no response arrived. */
export class ApiError extends Error {
  /** @param {{status: number, code: string, detail: string, [field: string]: any}} problem */
  constructor(problem) {
    super(problem.detail);
    this.name = "ApiError";
    this.status = problem.status;
    this.code = problem.code;
    /** @type {"not_applied" | "unknown"} */
    this.outcome = problem.outcome ?? "unknown";
    /** The complete error object, with fields such as `current_mod_revision`. */
    this.problem = problem;
  }
}

/**
 * @typedef {object} RequestOptions
 * @property {import("./routes.js").Query} [query]
 * @property {Record<string, string>} [headers]
 * @property {unknown} [json] A body that is sent as JSON.
 * @property {BodyInit} [body] A body that is sent as it is.
 * @property {AbortSignal} [signal]
 * @property {number} [timeoutSeconds] The longest time for which the member may stay silent.
 * @property {boolean} [readsOnly] True for a request that changes nothing although its method is POST.
 */

let clockOffsetMs = 0;
let reachable = true;
/** @type {(reachable: boolean) => void} */
let reachabilityListener = () => {};

/** @param {(reachable: boolean) => void} listener Called when the member stops or resumes responding. */
export function onReachability(listener) {
  reachabilityListener = listener;
}

/** Returns the Unix time in milliseconds according to the latest response, because the browser's clock may be wrong. */
export function serverTime() {
  return Date.now() + clockOffsetMs;
}

/** @param {boolean} now */
function setReachable(now) {
  if (now !== reachable) reachabilityListener(now);
  reachable = now;
}

/**
 * Sends a request, and returns its successful response. Throws an ApiError, or the signal's reason if it has fired.
 * @param {string} method
 * @param {string} path
 * @param {RequestOptions} [options]
 */
export async function request(method, path, options = {}) {
  const { readsOnly = method === "GET" } = options;
  if (!readsOnly) endGesture();
  if (!readsOnly && isSigningIn()) {
    throw new ApiError({ status: 401, code: "unauthenticated", detail: "sign in first", outcome: "not_applied" });
  }
  for (;;) {
    const token = await currentToken();
    const response = await send(method, path, options, token);
    if (response.ok) return response;
    const error = await errorOf(response, options);
    if (error.status !== 401 || error.outcome !== "not_applied") throw error;
    const signingIn = requireToken(token, error.message);
    if (!readsOnly) throw error;
    await signingIn;
  }
}

/**
 * Like `request`, but returns the complete body of the response.
 * @param {string} method
 * @param {string} path
 * @param {RequestOptions} [options]
 */
export async function requestText(method, path, options = {}) {
  const text = await bodyOf(await request(method, path, options), options);
  if (text === null) throw unreachable(method, options);
  return text;
}

/**
 * @param {string} path
 * @param {RequestOptions} [options]
 * @returns {Promise<any>}
 */
export async function getJson(path, options = {}) {
  const headers = { accept: "application/json", ...options.headers };
  return JSON.parse(await requestText("GET", path, { ...options, headers }));
}

/**
 * @param {string} method
 * @param {string} path
 * @param {RequestOptions} options
 * @param {string} token
 */
async function send(method, path, options, token) {
  const { query = {}, json, body, signal, timeoutSeconds = TIMEOUT_SECONDS } = options;
  const url = `${ROOT}${path}${queryString(query)}`;
  const headers = new Headers(options.headers);
  if (token) headers.set("authorization", `Bearer ${token}`);
  if (json !== undefined) headers.set("content-type", "application/json");
  const timeout = new AbortController();
  const timer = setTimeout(() => timeout.abort(), timeoutSeconds * 1000);
  try {
    const response = await fetch(url, {
      method,
      headers,
      body: json === undefined ? body : JSON.stringify(json),
      signal: signal ? AbortSignal.any([signal, timeout.signal]) : timeout.signal,
      cache: "no-store",
      redirect: "error",
    });
    setReachable(true);
    const sentMs = Date.parse(response.headers.get("date") ?? "");
    if (sentMs) clockOffsetMs = sentMs - Date.now();
    return response;
  } catch {
    signal?.throwIfAborted();
    setReachable(false);
    throw unreachable(method, options);
  } finally {
    clearTimeout(timer);
  }
}

/**
 * @param {string} method
 * @param {RequestOptions} options
 */
function unreachable(method, { readsOnly = method === "GET" }) {
  const advice = readsOnly ? "" : "; the request may have taken effect";
  const outcome = readsOnly ? "not_applied" : "unknown";
  return new ApiError({ status: 0, code: "unreachable", detail: `the member did not respond${advice}`, outcome });
}

/**
 * @param {Response} response
 * @param {RequestOptions} options
 */
async function errorOf(response, options) {
  const { status } = response;
  const text = await bodyOf(response, options);
  try {
    const problem = JSON.parse(text ?? "");
    if (typeof problem.code === "string") return new ApiError({ ...problem, status });
  } catch {
    // The response comes from a proxy, or is incomplete.
  }
  return new ApiError({ status, code: "unexpected_response", detail: `the server responded with status ${status}` });
}

/**
 * Returns the body of a response, or null if it is incomplete.
 * @param {Response} response
 * @param {RequestOptions} options
 */
async function bodyOf(response, options) {
  let text = "";
  for await (const chunk of chunksOf(response, options)) {
    if (chunk === null) return null;
    text += chunk;
  }
  return text;
}

/**
 * Yields the body of a response in pieces. The last piece is null if the connection fails or stays silent.
 * @param {Response} response
 * @param {RequestOptions} options
 * @returns {AsyncGenerator<string | null, void, void>}
 */
async function* chunksOf(response, { signal, timeoutSeconds = TIMEOUT_SECONDS }) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let hasStalled = false;
  while (reader) {
    const timer = setTimeout(() => {
      hasStalled = true;
      reader.cancel().catch(() => {});
    }, timeoutSeconds * 1000);
    const chunk = await reader.read().catch(() => null);
    clearTimeout(timer);
    signal?.throwIfAborted();
    if (!chunk || hasStalled) return yield null;
    if (chunk.done) return;
    yield chunk.value;
  }
}

/**
 * Repeats a read that a view needs in order to start, until it succeeds. Throws if the signal fires.
 * @template T
 * @param {() => Promise<T>} read
 * @param {AbortSignal} signal
 * @param {(error: ApiError) => void} onError
 */
export async function readUntilDone(read, signal, onError) {
  for (;;) {
    await whenVisible(signal);
    try {
      return await read();
    } catch (error) {
      if (!(error instanceof ApiError)) throw error;
      onError(error);
      await sleep(RECONNECT_SECONDS, signal);
    }
  }
}

/**
 * Runs a task now, and again `seconds` after each run, until the signal fires.
 * @param {() => Promise<void>} task
 * @param {{seconds: number, signal: AbortSignal, onError: (error: unknown) => void}} options
 */
export async function poll(task, { seconds, signal, onError }) {
  while (await whenVisible(signal)) {
    try {
      await task();
    } catch (error) {
      if (!signal.aborted) onError(error);
    }
    await sleep(seconds, signal);
  }
}

/**
 * @typedef {object} StreamOptions
 * @property {AbortSignal} signal
 * @property {() => import("./routes.js").Query} [query] Called for each connection, so that a watch can resume.
 * @property {string} [body] The arguments of a live query. With a body, the request is a POST.
 * @property {(response: Response) => void} [onOpen]
 * @property {(message: any, line: string) => void} onMessage
 * @property {(error: ApiError) => void} onError Called for each failure. Fire the signal to prevent the reconnection.
 */

/**
 * Reads a stream of JSON lines until the signal fires. Reconnects after a failure, and when the tab is shown again.
 * @param {string} path
 * @param {StreamOptions} options
 */
export async function stream(path, options) {
  const { signal } = options;
  while (await whenVisible(signal)) {
    const connection = new AbortController();
    document.addEventListener("visibilitychange", () => connection.abort(), { signal: connection.signal });
    try {
      await readStream(path, options, AbortSignal.any([signal, connection.signal]));
    } catch (error) {
      if (signal.aborted || connection.signal.aborted) continue;
      if (!(error instanceof ApiError)) throw error;
      options.onError(error);
    } finally {
      connection.abort();
    }
    await sleep(RECONNECT_SECONDS, signal);
  }
}

/**
 * @param {string} path
 * @param {StreamOptions} options
 * @param {AbortSignal} signal
 */
async function readStream(path, { query, body, onOpen, onMessage }, signal) {
  const method = body === undefined ? "GET" : "POST";
  const headers = { accept: "application/x-ndjson", "oarlock-heartbeat": String(HEARTBEAT_SECONDS) };
  const options = { query: query?.(), body, headers, signal, readsOnly: true };
  const response = await request(method, path, options);
  onOpen?.(response);
  for await (const { message, line } of linesOf(response, options)) onMessage(message, line);
  throw unreachable(method, options);
}

/**
 * Returns the result of a long read, whose response has JSON lines of progress before the result.
 * @param {string} path
 * @param {RequestOptions & {isResult: (message: any) => boolean, onProgress: (message: any) => void}} options
 * @returns {Promise<any>}
 */
export async function getWithProgress(path, options) {
  const response = await request("GET", path, { ...options, headers: { accept: "application/x-ndjson" } });
  for await (const { message } of linesOf(response, options)) {
    if (options.isResult(message)) return message;
    options.onProgress(message);
  }
  throw unreachable("GET", options);
}

/**
 * Yields the complete JSON lines of a response, until it ends or fails. Throws if a line reports an error.
 * @param {Response} response
 * @param {RequestOptions} options
 */
async function* linesOf(response, options) {
  let rest = "";
  for await (const chunk of chunksOf(response, options)) {
    if (chunk === null) break;
    const lines = chunk.split("\n");
    lines[0] = rest + lines[0];
    rest = lines.pop() ?? "";
    for (const line of lines.filter((one) => one.trim())) {
      options.signal?.throwIfAborted();
      const message = JSON.parse(line);
      if (typeof message.code === "string" && typeof message.status === "number") throw new ApiError(message);
      yield { message, line };
    }
  }
}
