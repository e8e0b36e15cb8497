/**
 * Makes sure that one action of the user causes one change. Every control that changes something uses `runChange`.
 *
 * Disabling a control is not enough, because a response often arrives before the second click of a double click, or
 * before a held key repeats. The rest of such a gesture is therefore discarded, whichever element it reaches.
 */

import { byId } from "./dom.js";

/** @typedef {HTMLButtonElement | HTMLFieldSetElement | HTMLSelectElement} Control */

/** @type {WeakSet<Control>} */
const busy = new WeakSet();
let mayRepeat = true;

export function discardRepeatedInput() {
  /** @param {Event} event */
  function discard(event) {
    event.preventDefault();
    event.stopImmediatePropagation();
  }
  /** @param {MouseEvent} event A click that the keyboard causes has the detail 0. */
  function click(event) {
    if (event.detail === 1) mayRepeat = true;
    else if (event.detail > 1 && !mayRepeat) discard(event);
  }
  /** @param {KeyboardEvent} event A held Enter key may only add lines to the text area in which it was pressed. */
  function keydown(event) {
    if (event.key !== "Enter") return;
    if (!event.repeat) mayRepeat = event.target instanceof HTMLTextAreaElement;
    else if (!mayRepeat) discard(event);
  }
  addEventListener("click", click, { capture: true });
  addEventListener("keydown", keydown, { capture: true });
}

/** Discards the rest of the current double click or key press. */
export function endGesture() {
  mayRepeat = false;
}

/**
 * Runs a change with its confirmation and its retries, and disables the controls in the meantime. Does nothing if one
 * of the controls belongs to a change in progress.
 * @param {Control[]} controls
 * @param {() => Promise<unknown>} change
 * @param {HTMLElement} [result] Receives the focus if it has content. Pass it if the change can remove its own button.
 */
export async function runChange(controls, change, result) {
  endGesture();
  if (controls.some((control) => busy.has(control))) return;
  const focused = document.activeElement;
  for (const control of controls) {
    busy.add(control);
    control.disabled = true;
  }
  try {
    await change();
  } finally {
    const hasLostFocus = [document.body, focused].includes(document.activeElement);
    for (const control of controls) {
      busy.delete(control);
      control.disabled = false;
    }
    if (result) result.tabIndex = -1;
    if (hasLostFocus) focusFirst([result?.hasChildNodes() ? result : null, focused, byId("frame-main")]);
  }
}

/** @param {(Element | null)[]} candidates */
function focusFirst(candidates) {
  for (const candidate of candidates) {
    if (!(candidate instanceof HTMLElement) || candidate === document.body) continue;
    candidate.focus({ preventScroll: candidate === candidates.at(-1) });
    if (document.activeElement === candidate) return;
  }
}
