/** Shows the verdict, where the information comes from, and how old it is. */

import { h, update } from "../../lib/dom.js";
import { formatDuration, messageOf } from "../../lib/format.js";
import { TONES } from "./model.js";

/** @import { Overview } from "./model.js" */
/** @typedef {{overview: Overview, receivedMs: number}} Received */

const ASKING = "Asking the members for their status…";

export function verdictBanner() {
  const text = h("p", { class: "overview-verdict-text" }, ASKING);
  const source = h("p", { class: "overview-verdict-source" });
  // The verdict can change every second, so screen readers announce it only when the level or the leader changes.
  const announcement = h("p", { class: "visually-hidden", role: "status" });
  const element = h("section", { class: "overview-verdict neutral", "aria-label": "Verdict" }, text, source);
  let announced = "";

  /** @param {Overview} overview */
  function show(overview) {
    const { level } = overview.verdict;
    element.className = `overview-verdict ${TONES[level]}`;
    update(text, overview.verdict.text);
    update(source, sourceOf(overview));
    if (announced !== `${level} ${overview.leader}`) update(announcement, `Status changed. ${overview.verdict.text}`);
    announced = `${level} ${overview.leader}`;
  }

  /** @param {Received} last */
  function showOutdated(last) {
    element.className = "overview-verdict neutral";
    update(text, ASKING);
    update(source, describeLast(last));
  }

  /**
   * @param {unknown} error
   * @param {Received | null} last
   */
  function showFailure(error, last) {
    element.className = "overview-verdict neutral";
    update(text, `Status unknown: ${messageOf(error)}`);
    const previous = last && `${describeLast(last)} `;
    update(source, previous, "This page keeps trying. You can also open the console of another member.");
    if (announced) update(announcement, "The status is unknown.");
    announced = "";
  }

  return { elements: [element, announcement], show, showOutdated, showFailure };
}

/** @param {Received} last */
function describeLast({ overview, receivedMs }) {
  return `The last verdict, ${wholeSeconds((Date.now() - receivedMs) / 1000)} ago, was “${overview.verdict.text}”.`;
}

/** @param {Overview} overview */
function sourceOf({ members, leader, term, seen_by, leaderless_seconds }) {
  /** @param {string} id */
  const nameOf = (id) => members.find((member) => member.id === id)?.name ?? id;
  if (leader) return `${nameOf(leader)} is the leader in term ${term}. Reported by ${nameOf(seen_by)}.`;
  const age =
    leaderless_seconds === null
      ? "It has had no leader since it started."
      : `Its view of the membership is about ${wholeSeconds(leaderless_seconds)} old.`;
  return `This is what ${nameOf(seen_by)} knows without a leader. ${age}`;
}

/** @param {number} seconds */
function wholeSeconds(seconds) {
  return formatDuration(Math.floor(seconds));
}
