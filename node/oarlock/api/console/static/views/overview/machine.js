/** Shows the class versions and the failed timers of a custom state machine. */

import { h, update } from "../../lib/dom.js";
import { href } from "../../lib/routes.js";

/** @import { Overview } from "./model.js" */

export function machineSummary() {
  const text = h("p");
  const element = h("section", { class: "card", "aria-label": "State machine" }, h("h2", {}, "State machine"), text);

  /** @param {Overview} overview */
  function show({ machine }) {
    element.hidden = !machine;
    const link = h("a", { href: href("machine") }, "Show the failed timers");
    update(text, machine?.text, Boolean(machine?.failed_timers) && [" ", link]);
  }

  return { element, show };
}
