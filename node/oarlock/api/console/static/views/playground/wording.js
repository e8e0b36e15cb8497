/** Describes the playground's state in sentences. */

import { formatCount, formatNumber } from "../../lib/format.js";

/** @import { Playground } from "./index.js" */

export const UNKNOWN_STATUS = "Status unknown: oarlock dev is not responding. Check its terminal.";

/**
 * @param {Playground} state
 * @param {string} formerLeader The leader that the user has most recently disrupted, or an empty string.
 */
export function describeCluster({ members, leader, term }, formerLeader) {
  const up = members.filter(({ process }) => process !== "stopped" && process !== "paused").length;
  if (up <= members.length / 2) {
    return `With ${up} of ${formatCount(members.length, "member")} running, there is no majority. Resume or restart a member.`;
  }
  if (leader === null) return "There is no leader. The members are holding an election.";
  if (formerLeader && formerLeader !== leader)
    return `${leader} has replaced ${formerLeader} as the leader, in term ${term}.`;
  const advice = members.length < 3 ? "A failover needs at least three members." : "Kill it to see an election.";
  return `${leader} is the leader. ${advice}`;
}

/** @param {Playground} state */
export function describeLoad({ workload, load }) {
  if (load.error) return `The load has stopped, because a member rejected it: ${load.error}`;
  if (workload === null) return "There is no load for this class, because none of its commands has example arguments.";
  if (!load.running && load.acknowledged + load.failed === 0) return `The load sends ${workload}.`;
  const counts = `${formatCount(load.acknowledged, "write")} acknowledged, ${formatNumber(load.failed)} failed`;
  const gap = `The longest wait for a successful write was ${formatNumber(load.longest_gap_seconds, 2)} s.`;
  return `${load.running ? "Load running" : "Load stopped"}: ${counts}. ${gap}`;
}

/** @param {Playground} state */
export function describePermission({ may_control }) {
  if (may_control === null) return "The controls are unavailable until a member has verified your token.";
  return may_control ? "" : "Only an administrator can use these controls.";
}
