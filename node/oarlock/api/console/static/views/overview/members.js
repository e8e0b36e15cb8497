/** Shows the table of members. */

import { h, update } from "../../lib/dom.js";
import { formatBytes, formatDateTime, formatDuration, formatNumber } from "../../lib/format.js";
import { badge, table } from "../../lib/widgets.js";
import { TONES, UNKNOWN } from "./model.js";

/** @import { Member, Overview } from "./model.js" */

const COLUMNS = [
  "Member",
  { title: "Role", class: "minor" },
  "State",
  { title: "Version", class: "minor" },
  { title: "Term", class: "number minor" },
  { title: "Commit lag", class: "number" },
  { title: "Apply lag", class: "number minor" },
  { title: "Disk free", class: "number" },
  { title: "Certificate", class: "number minor" },
  { title: "Last report", class: "number minor" },
];

export function memberTable() {
  const body = h("tbody");
  const element = h("section", { class: "card" }, h("h2", {}, "Members"), table("Members", COLUMNS, body));

  /** @param {Overview} overview */
  function show(overview) {
    while (body.rows.length > overview.members.length) body.lastChild?.remove();
    for (const [index, member] of overview.members.entries()) {
      const row = body.rows[index] ?? body.appendChild(emptyRow());
      row.className = member.reachable ? "" : "overview-outdated";
      // Each cell is updated separately, so that a selection in an unchanged cell survives.
      for (const [column, content] of cellsOf(member, overview).entries()) update(row.cells[column], content);
    }
  }

  return { element, show };
}

function emptyRow() {
  const cells = COLUMNS.slice(1).map((column) => h("td", { class: typeof column === "string" ? null : column.class }));
  return h("tr", {}, h("th", { scope: "row" }), cells);
}

/**
 * @param {Member} member
 * @param {Overview} overview
 * @returns {import("../../lib/dom.js").Child[]}
 */
function cellsOf(member, overview) {
  const role = member.role ? member.role[0].toUpperCase() + member.role.slice(1) : UNKNOWN;
  return [
    [
      h("span", { title: member.id, "data-role": member.role && role }, member.name),
      member.id === overview.seen_by && h("span", { class: "hint" }, " (this member)"),
      h("span", { class: "hint overview-url" }, member.client_url),
    ],
    member.role === "leader" ? badge("info", role) : role,
    badge(TONES[member.health], member.state),
    member.class_version ? `${member.version}, class ${member.class_version}` : (member.version ?? UNKNOWN),
    known(member.term, formatNumber),
    known(member.commit_lag, formatNumber),
    known(member.apply_lag, formatNumber),
    known(member.free_bytes, formatBytes),
    known(member.certificate_expires_ms, (expiry) => certificate(expiry, overview.time_ms)),
    known(member.report_age_seconds, (age) =>
      age < 2 && member.reachable ? "now" : `${formatDuration(Math.floor(age))} ago`,
    ),
  ];
}

/**
 * @param {number | null} value
 * @param {(value: number) => string | Node} format
 */
function known(value, format) {
  return value === null ? UNKNOWN : format(value);
}

/**
 * @param {number} expiryMs
 * @param {number} nowMs
 */
function certificate(expiryMs, nowMs) {
  const text = expiryMs > nowMs ? `${formatDuration((expiryMs - nowMs) / 1000)} left` : "Expired";
  return h("span", { title: `Valid until ${formatDateTime(expiryMs)}` }, text);
}
