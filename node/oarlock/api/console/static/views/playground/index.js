/** Shows the controls of `oarlock dev` above the live overview. Only the `dev` process serves the requests below. */

import { getJson, poll, readUntilDone, requestText } from "../../lib/api.js";
import { h, replace, update } from "../../lib/dom.js";
import { errorNotice } from "../../lib/widgets.js";
import { mount as mountOverview } from "../overview/index.js";
import { control, memberControls } from "./controls.js";
import { describeCluster, describeLoad, describePermission, UNKNOWN_STATUS } from "./wording.js";

/**
 * @typedef {{name: string, process: "running" | "starting" | "restarting" | "paused" | "stopped" | "unknown"}} Member
 * @typedef {{running: boolean, acknowledged: number, failed: number, longest_gap_seconds: number, error: string}} Load
 */

/**
 * @typedef {object} Playground
 * @property {Member[]} members
 * @property {string | null} leader The name of the member that leads.
 * @property {number} term
 * @property {string | null} workload The requests that the load sends, or null if the class has no suitable command.
 * @property {Load} load The progress of the latest load.
 * @property {boolean | null} may_control Null if no member has verified the token yet.
 */

const POLL_SECONDS = 0.3;

/**
 * @param {HTMLElement} root
 * @param {import("../../views.js").Context} context
 */
export async function mount(root, context) {
  const { signal } = context;
  const read = () => getJson("playground", { signal });
  /** @type {Playground} */
  let state = await readUntilDone(read, signal, (error) => update(root, h("h1", {}, "Playground"), errorNotice(error)));
  let formerLeader = ""; // The leader that the user has most recently disrupted.
  let isCurrent = true; // This is false while `oarlock dev` does not respond.
  let actions = 0; // This counts the starts and ends of actions, so that a poll cannot show an older state.

  /** @param {string} path */
  async function act(path) {
    actions++;
    replace(failure);
    try {
      state = JSON.parse(await requestText("POST", `playground/${path}`, { signal, timeoutSeconds: 30 }));
    } catch (error) {
      if (!signal.aborted) replace(failure, errorNotice(error));
    }
    actions++;
    show();
  }

  /**
   * @param {string} name
   * @param {string} action
   */
  function actOn(name, action) {
    if (name === state.leader) formerLeader = name;
    return act(`members/${name}/${action}`);
  }

  const killLeader = control(() => actOn(state.leader ?? "", "kill"), "primary");
  const load = control(() => act(state.load.running ? "load/stop" : "load/start"));
  const members = state.members.map(({ name }) => memberControls(name, (action) => actOn(name, action)));
  const summary = h("p", { role: "status" });
  const loadSummary = h("p", { class: "muted playground-load" });
  const permission = h("p", { class: "muted" });
  const failure = h("div");

  function show() {
    const available = isCurrent && state.may_control === true;
    killLeader.show("Kill the leader", available && state.leader !== null);
    load.show(state.load.running ? "Stop the load" : "Start a load", available && state.workload !== null);
    for (const [index, { name, process }] of state.members.entries()) {
      members[index].show(
        { name, process: isCurrent ? process : "unknown" },
        isCurrent && name === state.leader,
        available,
      );
    }
    update(summary, isCurrent ? describeCluster(state, formerLeader) : UNKNOWN_STATUS);
    update(loadSummary, isCurrent && describeLoad(state));
    update(permission, isCurrent && describePermission(state));
  }

  const overview = h("div", { class: "view view-overview" });
  replace(
    root,
    h(
      "section",
      { class: "card stack playground-panel", "aria-label": "Playground controls" },
      h(
        "div",
        { class: "toolbar" },
        h("div", {}, h("h1", {}, "Playground"), summary),
        h("div", { class: "row" }, killLeader.element, load.element),
      ),
      h(
        "div",
        { class: "playground-members" },
        members.map((member) => member.element),
      ),
      loadSummary,
      permission,
      failure,
    ),
    overview,
  );
  show();

  async function refresh() {
    const before = actions;
    const latest = await read();
    if (before === actions) state = latest;
    isCurrent = true;
    show();
  }
  function onError() {
    isCurrent = false;
    show();
  }
  void poll(refresh, { seconds: POLL_SECONDS, signal, onError });
  await mountOverview(overview, context);
}
