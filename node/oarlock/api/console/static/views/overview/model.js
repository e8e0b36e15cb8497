/** Describes the response of `GET /v1/overview`. See docs/reference/http-api.md#cluster-health-and-load. */

/** @typedef {"healthy" | "warning" | "critical"} Level */
/** @typedef {"notice" | "warning" | "critical"} Severity */

/**
 * @typedef {object} Overview
 * @property {number} time_ms
 * @property {string} seen_by
 * @property {string | null} cluster_id
 * @property {string | null} leader
 * @property {number} term
 * @property {number | null} leaderless_seconds
 * @property {{level: Level, text: string, tolerated_failures: number}} verdict
 * @property {Problem[]} problems
 * @property {Member[]} members
 * @property {TimelineEvent[]} events
 * @property {Sample[]} samples
 * @property {Sample[]} [history]
 * @property {{text: string, failed_timers: number} | null} [machine]
 */

/**
 * @typedef {object} Problem
 * @property {string} code
 * @property {Severity} severity
 * @property {string | null} member
 * @property {string} summary
 * @property {string} detail
 * @property {string} [remedy] Release 0.4.0 does not send it.
 * @property {string} runbook
 */

/**
 * @typedef {object} Member
 * @property {string} id
 * @property {string} name
 * @property {string} client_url
 * @property {boolean} voter
 * @property {Level} health
 * @property {boolean} reachable
 * @property {string | null} role
 * @property {string} state
 * @property {number | null} commit_lag
 * @property {number | null} report_age_seconds
 * @property {string | null} version
 * @property {number | null} term
 * @property {number | null} commit_index
 * @property {number | null} apply_lag
 * @property {number | null} free_bytes
 * @property {number | null} certificate_expires_ms
 * @property {number | null} [class_version]
 */

/** @typedef {{time_ms: number, kind: string, text: string}} TimelineEvent */

/**
 * @typedef {object} Sample
 * @property {number} time_ms
 * @property {number | null} writes_per_second
 * @property {number | null} commit_latency_ms
 * @property {number | null} commit_lag
 * @property {number | null} apply_lag
 * @property {boolean} [leaderless]
 */

/** @type {Record<Level | Severity, import("../../lib/widgets.js").Tone>} */
export const TONES = { healthy: "good", notice: "info", warning: "warn", critical: "bad" };

/** The text for a value that is not known. */
export const UNKNOWN = "–";
