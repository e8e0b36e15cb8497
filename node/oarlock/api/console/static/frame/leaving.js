/** Asks before Back, Forward, Reload or a link discards a draft. */

import { successiveSignals } from "../lib/timing.js";
import { hasDraft, takeKeptDraft } from "../lib/unsaved.js";
import { confirmDialog } from "../lib/widgets.js";

const QUESTION = {
  title: "Discard your draft?",
  message: "Your changes have not been saved. Choose Cancel to continue editing.",
  action: "Discard",
};

/**
 * Calls `show` when the address has changed, unless the user decides to stay.
 *
 * A change of the address cannot be prevented, so it is undone. For that purpose, the state of each entry in the
 * browser's history is its position.
 * @param {() => void} show
 */
export function onAddressChange(show) {
  const nextSignal = successiveSignals(new AbortController().signal);
  /** @param {number} ifNew */
  function position(ifNew) {
    if (history.state === null) history.replaceState(ifNew, "");
    return Number(history.state);
  }
  let current = position(0);
  let [shown, shownAddress] = [current, location.href];

  addEventListener("hashchange", async ({ oldURL }) => {
    const signal = nextSignal();
    const isReturning = current !== shown;
    if (!isReturning) shownAddress = oldURL;
    current = position(current + 1);
    if (isReturning && current === shown && location.href === shownAddress) return;
    if (hasDraft() && !(await confirmDialog({ ...QUESTION, signal }))) {
      if (!signal.aborted) history.go(shown - current);
      return;
    }
    takeKeptDraft();
    shown = current;
    show();
  });
  addEventListener("beforeunload", (event) => {
    if (hasDraft()) event.preventDefault();
  });
}
