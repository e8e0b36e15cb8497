/** Holds the user's token. It exists only in this module's memory, and only `api.js` reads it. */

let token = "";
/** @type {{done: Promise<void>, finish: () => void} | null} */
let signingIn = null;
/** @type {(reason: string) => void} */
let prompt = () => {};
/** @type {(() => void)[]} */
const changeListeners = [];

/**
 * Adds a listener that discards whatever belongs to the previous token. It runs before any request uses the new token.
 * @param {() => void} listener
 */
export function onTokenChange(listener) {
  changeListeners.push(listener);
}

export function isSigningIn() {
  return signingIn !== null;
}

/**
 * Sets the function that asks the user for a token, and that then calls `setToken`.
 * @param {(reason: string) => void} listener
 */
export function onTokenRequired(listener) {
  prompt = listener;
}

/** @param {string} entered */
export function setToken(entered) {
  token = entered;
  signingIn?.finish();
  signingIn = null;
  for (const listener of changeListeners) listener();
}

/** Returns the token, or an empty string if there is none. Waits while the user is being asked for a token. */
export async function currentToken() {
  await signingIn?.done;
  return token;
}

/**
 * Asks the user for a token, unless the rejected token has already been replaced. Concurrent callers share one prompt.
 * @param {string} [rejected]
 * @param {string} [reason]
 */
export async function requireToken(rejected = "", reason = "") {
  if (!signingIn && rejected === token) {
    let finish = () => {};
    /** @type {Promise<void>} */
    const done = new Promise((resolve) => {
      finish = resolve;
    });
    signingIn = { done, finish };
    token = "";
    prompt(rejected ? reason : "");
  }
  await signingIn?.done;
}
