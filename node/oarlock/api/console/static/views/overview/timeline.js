/** Shows the recent elections, membership changes, snapshots and starts, newest first. */

import { h, update } from "../../lib/dom.js";
import { formatDateTime, formatTime } from "../../lib/format.js";

/** @import { Overview, TimelineEvent } from "./model.js" */

const HALF_DAY_MS = 12 * 3600 * 1000;
/** @type {Record<string, import("../../lib/widgets.js").Tone>} */
const EVENT_TONES = { elected: "good", leader_lost: "bad", transferred: "info", membership: "info" };

export function timeline() {
  const list = h("ol", { class: "overview-events", tabindex: 0, "aria-label": "Events" });
  // Members log in UTC, so a reader who compares the two needs to know the browser's time zone.
  const zone = h("span", { class: "hint" }, `Time zone: ${Intl.DateTimeFormat().resolvedOptions().timeZone}`);
  const heading = h("div", { class: "toolbar" }, h("h2", {}, "Timeline"), zone);
  const element = h("section", { class: "card overview-timeline" }, heading, list);
  /** @param {Overview} overview */
  function show({ events, time_ms }) {
    update(
      list,
      events.map((event) => item(event, time_ms)),
    );
  }
  return { element, show };
}

/**
 * @param {TimelineEvent} event
 * @param {number} nowMs
 */
function item(event, nowMs) {
  const time = nowMs - event.time_ms > HALF_DAY_MS ? formatDateTime(event.time_ms) : formatTime(event.time_ms);
  return h(
    "li",
    { class: EVENT_TONES[event.kind] ?? "neutral" },
    h("span", { class: "muted" }, time),
    h("span", {}, event.text),
  );
}
