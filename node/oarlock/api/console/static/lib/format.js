/** Formats numbers, sizes, durations, times and errors in the same way in all views. */

const BYTE_UNITS = ["B", "KiB", "MiB", "GiB", "TiB"];

/**
 * Returns a number with thousands separators, such as "1,234".
 * @param {number} value
 * @param {number} [decimals] The maximum number of decimal places.
 */
export function formatNumber(value, decimals = 0) {
  return value.toLocaleString("en-US", { maximumFractionDigits: decimals });
}

/**
 * Returns a count with its noun, such as "1 key" or "1,200 keys".
 * @param {number} count
 * @param {string} singular
 * @param {string} [plural]
 */
export function formatCount(count, singular, plural = `${singular}s`) {
  return `${formatNumber(count)} ${count === 1 ? singular : plural}`;
}

/**
 * Returns a percentage such as "61%", "2.5%" or "<0.1%".
 * @param {number} share A number from 0 to 1.
 */
export function formatShare(share) {
  if (share > 0 && share < 0.001) return "<0.1%";
  return `${formatNumber(100 * share, share < 0.1 ? 1 : 0)}%`;
}

/**
 * Returns a size such as "512 B" or "1.5 MiB".
 * @param {number} bytes
 */
export function formatBytes(bytes) {
  const power = Math.min(Math.floor(Math.log2(Math.max(bytes, 1)) / 10), BYTE_UNITS.length - 1);
  const value = bytes / 1024 ** power;
  return `${formatNumber(value, value < 10 ? 1 : 0)} ${BYTE_UNITS[power]}`;
}

/**
 * Returns a duration such as "2.5 ms", "12 s", "5 min", "3 h" or "40 days".
 * @param {number} seconds
 */
export function formatDuration(seconds) {
  if (seconds <= 0) return "0 s";
  if (seconds < 1) return `${formatNumber(seconds * 1000, seconds < 0.01 ? 1 : 0)} ms`;
  if (seconds < 120) return `${Math.floor(seconds)} s`;
  if (seconds < 2 * 3600) return `${Math.floor(seconds / 60)} min`;
  if (seconds < 2 * 86400) return `${Math.floor(seconds / 3600)} h`;
  return formatCount(Math.floor(seconds / 86400), "day");
}

/**
 * Returns the local time of day, such as "14:03:59".
 * @param {number} milliseconds The time since the Unix epoch.
 */
export function formatTime(milliseconds) {
  return new Date(milliseconds).toLocaleTimeString("en-GB");
}

/**
 * Returns the local date and time, such as "2026-03-01 14:03:59".
 * @param {number} milliseconds The time since the Unix epoch.
 */
export function formatDateTime(milliseconds) {
  return new Date(milliseconds).toLocaleString("sv-SE");
}

/** @param {unknown} error */
export function messageOf(error) {
  return error instanceof Error ? error.message : String(error);
}
