/**
 * Takes JSON apart and formats it as text.
 *
 * A user's JSON never passes through JavaScript values, because they round large numbers, reorder numeric field names
 * and drop duplicate fields.
 */

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s{}[\],:"]+/g;
const MAX_INDENT = 20;

/** @param {string} text */
export function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/**
 * Indents valid JSON. Only the white space between its tokens changes, so a final newline stays.
 * @param {string} text
 */
export function indentJson(text) {
  const tokens = text.match(TOKEN) ?? [];
  let depth = 0;
  const newLine = () => `\n${"  ".repeat(Math.min(depth, MAX_INDENT))}`;
  const parts = tokens.map((token, index) => {
    if (opens(token)) {
      depth++;
      return closes(tokens[index + 1]) ? token : token + newLine();
    }
    if (closes(token)) {
      depth--;
      return opens(tokens[index - 1]) ? token : newLine() + token;
    }
    if (token === ",") return token + newLine();
    return token === ":" ? ": " : token;
  });
  return parts.join("") + text.slice(text.trimEnd().length);
}

/**
 * Returns the JSON of each item of a valid array. For an object, names and values alternate.
 * @param {string} [text]
 */
export function itemsOf(text = "[]") {
  const items = [];
  let depth = 0;
  let start = 0;
  for (const { 0: token, index } of text.matchAll(TOKEN)) {
    if (depth === 1 && !opens(token) && (closes(token) || token === "," || token === ":")) {
      items.push(text.slice(start, index).trim());
      start = index + 1;
    }
    if (opens(token) && ++depth === 1) start = index + 1;
    if (closes(token)) depth--;
  }
  return items.filter((item) => item !== "");
}

/**
 * Returns the JSON of each field of a valid object, by name.
 * @param {string} [text]
 */
export function fieldsOf(text = "{}") {
  const items = itemsOf(text);
  /** @type {Map<string, string>} */
  const fields = new Map();
  for (let at = 0; at < items.length; at += 2) fields.set(JSON.parse(items[at]), items[at + 1]);
  return fields;
}

/** @param {string} token */
function opens(token) {
  return token === "{" || token === "[";
}

/** @param {string} token */
function closes(token) {
  return token === "}" || token === "]";
}
