/** Keeps the arguments that the user has entered for each call, and reports the unsent ones as the page's draft. */

import { takeKeptDraft, trackDraft } from "../../lib/unsaved.js";
import { argumentControls } from "./controls.js";

/** @import { Call } from "./description.js" */
/** @typedef {ReturnType<typeof argumentsInput>} Input */
/** @typedef {ReturnType<typeof trackArguments>} Drafts */

/** @param {AbortSignal} signal */
export function trackArguments(signal) {
  /** @type {Map<string, Input>} */
  const inputs = new Map(takeKeptDraft());

  function unsent() {
    const entries = [...inputs].filter(([, input]) => input.isUnsent());
    return entries.length > 0 ? entries : null;
  }

  /** @param {Call} call */
  function inputFor(call) {
    const input = inputs.get(call.name) ?? argumentsInput(call);
    inputs.set(call.name, input);
    return input;
  }

  trackDraft(unsent, signal);
  return { inputFor, has: (/** @type {Call} */ call) => inputs.has(call.name) };
}

/** @param {Call} call */
function argumentsInput(call) {
  const { elements, read } = argumentControls(call.parameters);
  let sent = contentOf(elements);
  function markAsSent() {
    sent = contentOf(elements);
  }
  return { elements, read, markAsSent, isUnsent: () => contentOf(elements) !== sent };
}

/**
 * Returns what the controls show, even if it is incomplete or invalid.
 * @param {HTMLElement[]} elements
 */
function contentOf(elements) {
  const controls = elements.flatMap((element) => [
    ...element.querySelectorAll("input"),
    ...element.querySelectorAll("select"),
    ...element.querySelectorAll("textarea"),
  ]);
  return JSON.stringify(controls.map((one) => [one.value, one.matches(":checked")]));
}
