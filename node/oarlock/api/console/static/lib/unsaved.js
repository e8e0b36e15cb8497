/** Tracks the page's unsaved draft, so that the frame can ask before it is discarded, and keep it during a sign-in. */

/** @type {() => unknown} */
let readDraft = () => null;
/** @type {unknown} */
let kept = null;

/**
 * Registers the page's editor until the signal fires.
 * @param {() => unknown} read Returns the editor's state, or null if the user has changed nothing.
 * @param {AbortSignal} signal
 */
export function trackDraft(read, signal) {
  readDraft = read;
  signal.addEventListener("abort", () => {
    if (readDraft === read) readDraft = () => null;
  });
}

export function hasDraft() {
  return (readDraft() ?? kept) !== null;
}

/** Keeps the draft while its page starts again. */
export function keepDraft() {
  kept = readDraft() ?? kept;
}

/**
 * Returns the draft that `keepDraft` has kept, or null, and forgets it.
 * @returns {any}
 */
export function takeKeptDraft() {
  const draft = kept;
  kept = null;
  return draft;
}
