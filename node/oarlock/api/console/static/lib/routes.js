/** Builds and parses the console's addresses, which have the form `#/NAME?parameter=value`. */

/** @typedef {Record<string, Uint8Array | string | number | boolean | null | undefined>} Query */

/**
 * Returns a query string with its question mark, or an empty string. Null and undefined values are omitted.
 *
 * A key is always sent in the query, because browsers and proxies rewrite path segments such as `..`.
 * @param {Query} query
 */
export function queryString(query) {
  const pairs = Object.entries(query).filter(([, value]) => value !== null && value !== undefined);
  const text = pairs.map(([name, value]) => `${name}=${encode(value)}`).join("&");
  return text && `?${text}`;
}

/** @param {Query[string]} value */
function encode(value) {
  if (!(value instanceof Uint8Array)) return encodeURIComponent(String(value));
  return Array.from(value, (byte) => `%${byte.toString(16).padStart(2, "0")}`).join("");
}

/**
 * Returns the address of a view, for a link or for `location.hash`.
 * @param {string} view
 * @param {Query} [params]
 */
export function href(view, params = {}) {
  return `#/${view}${queryString(params)}`;
}

/**
 * Sets all values of a parameter in the current address, without a navigation.
 * @param {string} parameter
 * @param {string[]} values
 */
export function setInAddress(parameter, values) {
  const { name, params } = parseRoute(location.hash);
  params.delete(parameter);
  for (const value of values) params.append(parameter, value);
  history.replaceState(history.state, "", `#/${name}${params.size > 0 ? "?" : ""}${params}`);
}

/** @param {string} hash */
export function parseRoute(hash) {
  const [path, ...query] = hash.replace(/^#\/?/, "").split("?");
  return { name: path, params: new URLSearchParams(query.join("?")) };
}
