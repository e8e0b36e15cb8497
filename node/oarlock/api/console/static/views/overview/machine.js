/** Shows the class versions and the failed timers of a custom state machine. */

import { h, update } from "../../lib/dom.js";

/** @import { Overview } from "./model.js" */

export function machineSummary() {
  const text = h("p");
  const element = h("section", { class: "card", "aria-label": "State machine" }, h("h2", {}, "State machine"), text);

  /** @param {Overview} overview */
  function show({ machine }) {
    element.hidden = !machine;
    update(text, machine?.text);
  }

  return { element, show };
}
