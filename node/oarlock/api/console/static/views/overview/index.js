/** The Overview view: the verdict, the problems, the members, the timeline and the charts. */

import { h, update } from "../../lib/dom.js";
import { charts } from "./charts.js";
import { followOverview } from "./feed.js";
import { machineSummary } from "./machine.js";
import { memberTable } from "./members.js";
import { problemList } from "./problems.js";
import { runbookDialog } from "./runbook.js";
import { timeline } from "./timeline.js";
import { verdictBanner } from "./verdict.js";

/** @import { Overview } from "./model.js" */
/** @import { Received } from "./verdict.js" */

const OUTDATED_MS = 3000; // A visible tab receives a new overview within this time.

/**
 * @param {HTMLElement} root
 * @param {import("../../views.js").Context} context
 */
export function mount(root, { signal, settings, params, onNavigate }) {
  const cluster = h("span", { class: "muted overview-cluster" });
  const verdict = verdictBanner();
  const runbook = runbookDialog(signal, settings.kubernetes);
  const parts = [problemList(), machineSummary(), memberTable(), timeline(), charts()];
  const [problems, machine, members, ...history] = parts.map((part) => part.element);
  const grid = h("div", { class: "grid" }, history);
  const details = h("div", { class: "stack", hidden: true }, problems, machine, members, grid);
  root.append(
    h("div", { class: "toolbar" }, h("h1", {}, "Overview"), cluster),
    ...verdict.elements,
    details,
    runbook.element,
  );
  runbook.show(params);
  onNavigate(runbook.show);

  /** @type {Received | null} */
  let last = null;

  /** @param {Overview} overview */
  function show(overview) {
    last = { overview, receivedMs: Date.now() };
    update(cluster, overview.cluster_id && `Cluster ${overview.cluster_id}`);
    verdict.show(overview);
    for (const part of parts) part.show(overview);
    details.hidden = false;
    details.classList.remove("overview-stale");
  }

  /** @param {unknown} error */
  function showFailure(error) {
    verdict.showFailure(error, last);
    details.classList.add("overview-stale");
  }

  /** A hidden tab receives no overviews, so its verdict must not look current when the user returns to it. */
  function markIfOutdated() {
    if (document.hidden || !last || Date.now() - last.receivedMs < OUTDATED_MS) return;
    verdict.showOutdated(last);
    details.classList.add("overview-stale");
  }

  document.addEventListener("visibilitychange", markIfOutdated, { signal });
  if (!signal.aborted) followOverview({ isLive: true, onOverview: show, onError: showFailure }, signal);
}
