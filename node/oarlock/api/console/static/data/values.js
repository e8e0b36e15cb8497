/** Shows a value as JSON, as text or as a hexadecimal dump. A large value is cut off, so that the page stays fast. */

import { h, replace } from "../lib/dom.js";
import { formatBytes } from "../lib/format.js";
import { bytesIn, showInvisible, textOf, toHex } from "./bytes.js";
import { indentJson, isJson } from "./json_text.js";

/** @import { Bytes } from "./bytes.js" */
/** @typedef {"JSON" | "Text" | "Hex"} Format */

const MAX_CHARACTERS = 100_000;
const MAX_DUMP_BYTES = 8192;
export const ROW_BYTES = 16;

/**
 * Returns the text of a value, or null if it is not UTF-8 or has control characters other than tabs and line breaks.
 * @param {Bytes} value
 */
export function readableText(value) {
  const text = textOf(value);
  return text === null || /(?![\t\r\n])\p{Cc}/u.test(text) ? null : text;
}

/**
 * Returns true for a JSON object or array. A bare number or word is more likely meant as text.
 * @param {string} text
 */
export function isJsonDocument(text) {
  return /^\s*[[{]/.test(text) && isJson(text);
}

/**
 * Returns one line for the fields `preview` and `size` of a summary.
 * @param {Record<string, any>} summary
 */
export function preview(summary) {
  const head = bytesIn(summary, "preview");
  if (head === null) return h("span", { class: "muted" }, "Not loaded");
  if (summary.size === 0) return h("span", { class: "muted" }, "Empty");
  const text = readableText(head);
  if (text === null) {
    const digits = `${toHex(head.subarray(0, 12), " ")}${summary.size > 12 ? " …" : ""}`;
    return h("span", { class: "data-preview muted" }, `binary:${digits}`);
  }
  const line = text.replace(/[^\p{Zs}\t\r\n]+/gu, (word) => showInvisible(word)).replace(/\r\n?|\n/g, "↵");
  return h("span", { class: "data-preview" }, line, head.length < summary.size && "…");
}

/**
 * Shows valid JSON with indentation.
 * @param {string} text
 * @param {string} label
 */
export function jsonBlock(text, label) {
  return textBlock(text.length > MAX_CHARACTERS ? text : indentJson(text), label);
}

/**
 * @param {string} text
 * @param {string} label
 */
function textBlock(text, label) {
  const note = text.length > MAX_CHARACTERS && "Only the beginning is shown.";
  return block(text.slice(0, MAX_CHARACTERS), label, note, "data-value");
}

/**
 * @param {Bytes} value
 * @param {string} label
 */
function dumpBlock(value, label) {
  const lines = [];
  for (let at = 0; at < Math.min(value.length, MAX_DUMP_BYTES); at += ROW_BYTES) {
    const row = value.subarray(at, at + ROW_BYTES);
    const letters = String.fromCharCode(...row).replace(/[^ -~]/g, ".");
    lines.push(`${at.toString(16).padStart(4, "0")} ${toHex(row, " ").padEnd(3 * ROW_BYTES)}  ${letters}`);
  }
  const note = value.length > MAX_DUMP_BYTES && `Only the first ${formatBytes(MAX_DUMP_BYTES)} are shown.`;
  return block(lines.join("\n"), label, note, "data-value data-dump");
}

/**
 * @param {string} text
 * @param {string} label
 * @param {string | false} note
 * @param {string} classes
 */
function block(text, label, note, classes) {
  const content = h("pre", { class: classes, role: "group", "aria-label": label, tabindex: 0 }, text);
  return h("div", {}, content, note && h("p", { class: "hint" }, note));
}

/**
 * Runs `change`, which replaces the value in `parent`, and scrolls the new value to the position of the old value.
 * @param {HTMLElement} parent
 * @param {() => void} change
 */
export function keepScrollPosition(parent, change) {
  const top = parent.querySelector("pre")?.scrollTop;
  change();
  if (top) parent.querySelector("pre")?.scrollTo({ top });
}

/**
 * Creates a viewer with a choice of formats and a download button. The chosen format persists when the value changes.
 * @param {string} label
 * @param {Bytes} [value]
 */
export function valueViewer(label, value = new Uint8Array()) {
  /** @type {Format[]} */
  const formats = ["JSON", "Text", "Hex"];
  /** @type {Format | undefined} */
  let chosen;
  const content = h("div");
  const size = h("span", { class: "muted" });
  const buttons = formats.map((format) => {
    const choose = () => {
      chosen = format;
      show(value);
    };
    return h("button", { type: "button", class: "small", onclick: choose }, format);
  });

  /** @param {Bytes} next */
  function show(next) {
    value = next;
    const text = readableText(value);
    const possible = formats.slice(text === null ? 2 : isJsonDocument(text) ? 0 : 1);
    const format = chosen && possible.includes(chosen) ? chosen : possible[0];
    buttons.forEach((button, index) => {
      button.hidden = !possible.includes(formats[index]);
      button.ariaPressed = String(formats[index] === format);
    });
    replace(size, formatBytes(value.length));
    keepScrollPosition(content, () => {
      if (value.length === 0) replace(content, h("p", { class: "muted" }, "The value is empty."));
      else if (text === null || format === "Hex") replace(content, dumpBlock(value, label));
      else replace(content, format === "JSON" ? jsonBlock(text, label) : textBlock(text, label));
    });
  }

  function download() {
    const url = URL.createObjectURL(new Blob([value], { type: "application/octet-stream" }));
    h("a", { href: url, download: "value.bin" }).click();
    setTimeout(() => URL.revokeObjectURL(url), 60_000);
  }

  show(value);
  const save = h("button", { type: "button", class: "small", onclick: download }, "Download");
  const tools = [h("div", { class: "data-choices" }, buttons), h("div", { class: "row" }, size, save)];
  return { element: h("div", { class: "data-viewer" }, h("div", { class: "toolbar" }, tools), content), show };
}
