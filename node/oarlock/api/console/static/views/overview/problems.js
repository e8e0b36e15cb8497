/** Lists the problems, each with a link to its section of the runbook. */

import { arrange, h, update } from "../../lib/dom.js";
import { badge } from "../../lib/widgets.js";
import { TONES } from "./model.js";
import { runbookHref } from "./runbook.js";

/** @import { Overview, Problem } from "./model.js" */

const LABELS = { critical: "Critical", warning: "Warning", notice: "Notice" };

export function problemList() {
  const list = h("ul", { class: "overview-problems" });
  const element = h("section", { class: "card", hidden: true }, h("h2", {}, "Problems"), list);
  /** @type {Map<string, HTMLElement>} */
  let items = new Map();

  /**
   * Keeps the item of a problem that persists, so that an update takes away neither the focus nor a click.
   * @param {Overview} overview
   */
  function show({ problems }) {
    element.hidden = problems.length === 0;
    const previous = items;
    const keyed = byKey(problems);
    items = new Map([...keyed].map(([key, problem]) => [key, previous.get(key) ?? item(problem)]));
    arrange(list, [...items.values()]);
    for (const [key, problem] of keyed) {
      const description = items.get(key)?.querySelector("p");
      const advice = `${problem.detail} ${problem.remedy ?? ""}`.trim();
      if (description) update(description, h("strong", {}, `${problem.summary}.`), " ", advice);
    }
  }

  return { element, show };
}

/** @param {Problem} problem */
function item(problem) {
  const section = problem.runbook.split("#")[1];
  const link = h("a", { href: runbookHref(section) }, "Runbook");
  return h("li", {}, badge(TONES[problem.severity], LABELS[problem.severity]), h("p"), link);
}

/**
 * Gives each problem a distinct key. Problems can differ only in their text, as those of two limits do.
 * @param {Problem[]} problems
 */
function byKey(problems) {
  /** @type {Map<string, Problem>} */
  const keyed = new Map();
  for (const problem of problems) {
    let key = `${problem.code} ${problem.member} ${problem.severity}`;
    while (keyed.has(key)) key += "+";
    keyed.set(key, problem);
  }
  return keyed;
}
