/** Builds the playground's buttons. They are updated in place, so that the keyboard focus stays where it is. */

import { runChange } from "../../lib/changes.js";
import { h, update } from "../../lib/dom.js";
import { badge } from "../../lib/widgets.js";

/** @import { Member } from "./index.js" */

/** @type {Record<Member["process"], [import("../../lib/widgets.js").Tone, string]>} */
const PROCESS_BADGES = {
  running: ["good", "Running"],
  starting: ["neutral", "Starting"],
  restarting: ["neutral", "Restarting"],
  paused: ["warn", "Paused"],
  stopped: ["bad", "Stopped"],
  unknown: ["neutral", "Unknown"],
};

/**
 * Builds a button that ignores clicks while it is unavailable or its action is in progress. An unavailable button
 * uses `aria-disabled`, because a button with the attribute `disabled` would lose the focus.
 * @param {() => Promise<void>} action
 * @param {string} [className]
 * @param {string} [subject] The end of the button's name for screen readers.
 */
export function control(action, className = "", subject = "") {
  function onclick() {
    if (element.ariaDisabled !== "true") void runChange([element], action);
  }
  /** @type {HTMLButtonElement} */
  const element = h("button", { type: "button", class: className, onclick });
  return {
    element,
    /**
     * @param {string} label
     * @param {boolean} available
     */
    show(label, available) {
      update(element, label, subject && h("span", { class: "visually-hidden" }, ` ${subject}`));
      element.ariaDisabled = String(!available);
    },
  };
}

/**
 * Builds the status and the buttons of one member.
 * @param {string} name
 * @param {(action: string) => Promise<void>} act
 */
export function memberControls(name, act) {
  let paused = false;
  const status = h("div", { class: "row" });
  const kill = control(() => act("kill"), "small", name);
  const pause = control(() => act(paused ? "resume" : "pause"), "small", name);
  const restart = control(() => act("restart"), "small", name);
  const buttons = h("div", { class: "row" }, kill.element, pause.element, restart.element);
  return {
    element: h("div", { class: "toolbar playground-member", role: "group", "aria-label": name }, status, buttons),
    /**
     * @param {Member} member
     * @param {boolean} leads
     * @param {boolean} available False if no control can be used.
     */
    show({ process }, leads, available) {
      paused = process === "paused";
      update(status, h("strong", {}, name), leads ? badge("info", "Leader") : badge(...PROCESS_BADGES[process]));
      kill.show("Kill", available && process !== "stopped");
      pause.show(paused ? "Resume" : "Pause", available && process !== "stopped" && process !== "restarting");
      restart.show("Restart", available && process !== "restarting");
    },
  };
}
