/** Builds the tables and controls that the views of usage and load share. */

import { h, update } from "../lib/dom.js";
import { formatShare } from "../lib/format.js";
import { liveTable } from "./live.js";

/** @import { Column, Row } from "./live.js" */

const FIRST_ROWS = 10;

/**
 * Creates a live table that shows only its first rows, until the user asks for all rows.
 * @param {string} label
 * @param {Column[]} columns
 * @param {string} emptyText
 */
export function rankedTable(label, columns, emptyText) {
  const grid = liveTable(label, columns, emptyText);
  const button = h("button", { type: "button", class: "small", onclick: toggle });
  const footer = h("div", { hidden: true }, button);
  /** @type {Row[]} */
  let all = [];
  let isExpanded = false;

  function toggle() {
    isExpanded = !isExpanded;
    show(all);
    if (!isExpanded) button.scrollIntoView({ block: "nearest" });
  }

  /** @param {Row[]} rows */
  function show(rows) {
    all = rows;
    grid.show(isExpanded ? rows : rows.slice(0, FIRST_ROWS));
    footer.hidden = rows.length <= FIRST_ROWS;
    update(button, isExpanded ? "Show fewer rows" : `Show all ${rows.length} rows`);
  }

  return { element: h("div", { class: "data-paged" }, grid.element, footer), show };
}

/** @param {...string} titles */
export function numberColumns(...titles) {
  return titles.map((title) => ({ title, class: "number" }));
}

/**
 * Returns columns of numbers that a phone omits.
 * @param {...string} titles
 */
export function minorColumns(...titles) {
  return titles.map((title) => ({ title, class: "number minor" }));
}

/** @param {number} share A number from 0 to 1. */
export function shareBar(share) {
  const bar = h("span", { class: "data-bar", style: { "--share": `${(100 * share).toFixed(1)}%` } });
  return h("span", { class: "data-share" }, h("span", { class: "number" }, formatShare(share)), bar);
}

/**
 * Creates a row of buttons, of which one is pressed.
 * @template {{title: string}} Choice
 * @param {string} label
 * @param {Choice[]} choices
 * @param {Choice} initial
 * @param {(choice: Choice) => void} onChoice
 */
export function choiceButtons(label, choices, initial, onChoice) {
  /** @param {Choice} chosen */
  function choose(chosen) {
    for (const [index, button] of buttons.entries()) button.ariaPressed = String(choices[index] === chosen);
    onChoice(chosen);
  }
  const buttons = choices.map((choice) => {
    const attributes = { type: "button", class: "small", "aria-pressed": String(choice === initial) };
    return h("button", { ...attributes, onclick: () => choose(choice) }, choice.title);
  });
  const group = h("div", { class: "data-choices", role: "group", "aria-label": label }, buttons);
  return h("div", { class: "row" }, h("span", { class: "hint", "aria-hidden": "true" }, label), group);
}
