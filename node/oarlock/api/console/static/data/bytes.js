/**
 * Converts keys and values between bytes and text.
 *
 * The console shows a key in a notation that is reversible: `\xNN` stands for a byte that is not valid UTF-8 or that
 * belongs to an invisible character, and `\\` stands for a backslash. Different keys therefore have different texts.
 */

import { replaceInvisible } from "./invisible.js";

/** @typedef {Uint8Array<ArrayBuffer>} Bytes */

const DECODER = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

/**
 * Encodes text as UTF-8. Throws if the text has a lone surrogate, which TextEncoder would silently replace.
 * @param {string} text
 * @returns {Bytes}
 */
export function utf8(text) {
  if (/\p{Cs}/u.test(text)) throw new Error("the text contains an incomplete Unicode character; remove it");
  return new TextEncoder().encode(text);
}

/**
 * Returns the text of valid UTF-8, including a byte order mark, or null for other bytes.
 * @param {Bytes} bytes
 */
export function textOf(bytes) {
  try {
    return DECODER.decode(bytes);
  } catch {
    return null;
  }
}

/**
 * Returns the bytes in the field `name` or `name_b64` of a response, or null if it has neither field.
 * @param {Record<string, any>} object
 * @param {string} name
 */
export function bytesIn(object, name) {
  if (typeof object[name] === "string") return utf8(object[name]);
  return typeof object[`${name}_b64`] === "string" ? fromBase64(object[`${name}_b64`]) : null;
}

/**
 * Returns the bytes in the lists `name` and `name_b64` of a response.
 * @param {Record<string, any>} object
 * @param {string} name
 * @returns {Bytes[]}
 */
export function listIn(object, name) {
  return [...object[name].map(utf8), ...(object[`${name}_b64`] ?? []).map(fromBase64)];
}

/**
 * @param {string} text
 * @returns {Bytes}
 */
function fromBase64(text) {
  return Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
}

/** @param {Bytes} bytes */
export function toBase64(bytes) {
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
}

/**
 * Returns two hexadecimal digits for each byte.
 * @param {Bytes} bytes
 * @param {string} before The text before each pair of digits.
 */
export function toHex(bytes, before) {
  return Array.from(bytes, (byte) => before + byte.toString(16).padStart(2, "0")).join("");
}

/**
 * @param {Bytes} bytes
 * @param {Bytes} prefix
 */
export function startsWith(bytes, prefix) {
  return prefix.length <= bytes.length && prefix.every((byte, index) => byte === bytes[index]);
}

/**
 * Returns a key in the console's notation.
 * @param {Bytes} key
 */
export function showKey(key) {
  return showBytes(key).replace(/ $/, "\\x20");
}

/** @param {Bytes} key */
function showBytes(key) {
  const whole = textOf(key);
  if (whole !== null) return showInvisible(whole.replaceAll("\\", "\\\\"));
  let shown = "";
  for (let at = 0; at < key.length;) {
    const size = [0xc0, 0xe0, 0xf0].filter((lead) => key[at] >= lead).length + 1;
    const part = key.subarray(at, at + size);
    const isValid = textOf(part) !== null;
    shown += isValid ? showBytes(part) : toHex(key.subarray(at, at + 1), "\\x");
    at += isValid ? size : 1;
  }
  return shown;
}

/** @param {string} text */
export function showInvisible(text) {
  return replaceInvisible(text, (character) => toHex(utf8(character), "\\x"));
}

/**
 * Reverses `showKey`. Throws if the text has an invalid escape.
 * @param {string} text
 * @returns {Bytes}
 */
export function parseKey(text) {
  const parts = text.split(/(\\x[0-9a-fA-F]{2}|\\\\)/).map((part, index) => {
    if (index % 2) return [part === "\\\\" ? 0x5c : Number.parseInt(part.slice(2), 16)];
    if (part.includes("\\")) throw new Error("write a backslash as \\\\, and any other byte as \\xNN");
    return [...utf8(part)];
  });
  return Uint8Array.from(parts.flat());
}
