/**
 * Builds the controls of a form from a JSON schema.
 *
 * - A control produces JSON text, so a number reaches the member with exactly the digits that the user typed.
 * - A type without a control of its own, such as a dict or a union, is entered as JSON.
 * - The member checks constraints such as ranges, so they appear only as hints.
 */

import { fieldsOf, isJson, itemsOf } from "../../data/json_text.js";
import { h } from "../../lib/dom.js";
import { field, VERBATIM } from "../../lib/widgets.js";

/** @import { Schema } from "./description.js" */

/**
 * @typedef {object} Control
 * @property {HTMLElement} element
 * @property {() => string | undefined} read Returns JSON, or undefined for a blank control. Throws for invalid input.
 */

/**
 * @typedef {object} Slot The place of a value in the arguments.
 * @property {string} label
 * @property {string} path The name in error messages, such as `flag.users[1]`.
 * @property {string | undefined} initial The JSON of the initial value.
 * @property {boolean} optional
 * @property {boolean} [nullable]
 * @property {number} depth
 */

const MAX_DEPTH = 5; // Deeper values are entered as JSON, which also ends the recursion of a recursive type.
const NUMBER = /^-?(0|[1-9]\d*)(\.\d+)?([eE][+-]?\d+)?$/;
const INTEGER = /^-?(0|[1-9]\d*)$/;
const EXAMPLES = new Map([
  ["date-time", "2030-01-31T09:00:00Z"],
  ["datetime", "2030-01-31T09:00:00Z, or without the Z"],
  ["date", "2030-01-31"],
  ["time", "09:00:00Z"],
  ["partial-time", "09:00:00"],
  ["duration", "PT1H30M"],
]);
const LIMITS = Object.entries({
  minimum: "at least",
  exclusiveMinimum: "above",
  maximum: "at most",
  exclusiveMaximum: "below",
  minLength: "minimum length",
  maxLength: "maximum length",
  pattern: "pattern",
});

/**
 * Returns the controls for the parameters of a call.
 * @param {Schema} schema
 */
export function argumentControls(schema) {
  return recordFields(schema, { label: "", path: "", initial: undefined, optional: false, depth: 0 });
}

/**
 * @param {Schema} schema
 * @param {Slot} slot
 * @returns {Control}
 */
function control(schema, slot) {
  const alternatives = schema.alternatives();
  const others = alternatives.filter((one) => one.get("type") !== "null");
  if (alternatives.length === 2 && others.length === 1) return nullable(others[0], slot);
  const [type, first] = [schema.get("type"), slot.initial?.[0]];
  /** @param {string} opening */
  const fits = (opening) => first === undefined || first === opening;
  if (schema.keywords.has("enum")) return choice(schema, slot, itemsOf(schema.keywords.get("enum")));
  if (type === "boolean") return choice(schema, slot, ["true", "false"]);
  if (type === "string" && fits('"') && !slot.initial?.includes("\\r")) return text(schema, slot);
  if ((type === "integer" || type === "number") && NUMBER.test(slot.initial ?? "0")) return number(schema, slot);
  if (slot.depth < MAX_DEPTH) {
    if (type === "array" && !schema.keywords.has("prefixItems") && fits("[")) return list(schema, slot);
    const canStayBlank = slot.optional && first === undefined;
    if (schema.keywords.has("properties") && fits("{") && !canStayBlank) return record(schema, slot);
  }
  return json(schema, slot);
}

/**
 * @param {Schema} schema
 * @param {Slot} slot
 * @param {string} kind
 */
function hint(schema, slot, kind) {
  const limits = LIMITS.filter(([name]) => schema.keywords.has(name));
  const parts = limits.map(([name, words]) => `${words} ${schema.keywords.get(name)}`);
  const summary = [kind, ...parts, slot.optional && "optional"].filter(Boolean).join(", ");
  return [summary.replace(/^./, (letter) => letter.toUpperCase()), schema.get("description")]
    .filter(Boolean)
    .join(". ");
}

/**
 * A single-line input would drop the line breaks of pasted text, so this control is a text area that acts like one.
 * @param {Schema} schema
 * @param {Slot} slot
 * @returns {Control}
 */
function text(schema, slot) {
  /** @param {KeyboardEvent} event */
  function submitOnEnter(event) {
    if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
    event.preventDefault();
    area.form?.requestSubmit();
  }
  const area = h("textarea", { ...VERBATIM, rows: 1, onkeydown: submitOnEnter }, JSON.parse(slot.initial ?? '""'));
  const form = schema.get("format") ?? schema.get("contentEncoding") ?? schema.get("x-class");
  const kind = EXAMPLES.has(form) ? `Text such as ${EXAMPLES.get(form)}` : form ? `Text (${form})` : "Text";
  const element = field(slot.label, area, hint(schema, slot, kind));
  if (!slot.optional && !slot.nullable) return { element, read: () => JSON.stringify(area.value) };

  // A blank field could mean either no value or empty text, so the user has to ask for empty text.
  const box = h("input", {
    type: "checkbox",
    checked: slot.initial === '""',
    "aria-label": `Send empty text as ${slot.path}`,
  });
  const question = h("label", { class: "hint", hidden: area.value !== "" }, box, " Send empty text");
  area.addEventListener("input", () => {
    question.hidden = area.value !== "";
  });
  element.append(question);
  return { element, read: () => (area.value !== "" || box.checked ? JSON.stringify(area.value) : undefined) };
}

/**
 * @param {Schema} schema
 * @param {Slot} slot
 * @returns {Control}
 */
function number(schema, slot) {
  const isInteger = schema.get("type") === "integer";
  const input = h("input", { ...VERBATIM, class: "mono", value: slot.initial });
  function read() {
    const digits = input.value.trim();
    if (digits === "" || (isInteger ? INTEGER : NUMBER).test(digits)) return digits || undefined;
    throw new Error(
      `the value of ${slot.path} must be ${isInteger ? "an integer, such as 12" : "a number, such as 0.5"}`,
    );
  }
  return { element: field(slot.label, input, hint(schema, slot, isInteger ? "Integer" : "Number")), read };
}

/**
 * @param {Schema} schema
 * @param {Slot} slot
 * @param {string[]} values
 * @returns {Control}
 */
function choice(schema, slot, values) {
  const isKnown = slot.initial !== undefined && values.includes(slot.initial);
  const hasOnlyStrings = values.every((value) => value.startsWith('"'));
  const options = values.map((value) =>
    h("option", { value, selected: value === slot.initial }, hasOnlyStrings ? JSON.parse(value) || value : value),
  );
  const select = h(
    "select",
    {},
    !isKnown && h("option", { value: "" }, slot.optional ? "(default)" : "(choose)"),
    options,
  );
  return { element: field(slot.label, select, hint(schema, slot, "")), read: () => select.value || undefined };
}

/**
 * @param {Schema} schema
 * @param {Slot} slot
 * @returns {Control}
 */
function json(schema, slot) {
  const area = h("textarea", { ...VERBATIM, rows: 2 }, slot.initial);
  function read() {
    if (area.value.trim() === "") return undefined;
    if (!isJson(area.value)) throw new Error(`the value of ${slot.path} is not valid JSON`);
    return area.value.trim();
  }
  const kinds = [schema, ...schema.alternatives()].map((one) => one.get("title") ?? one.get("type")).filter(Boolean);
  const kind = kinds.length > 0 ? `JSON (${kinds.join(" or ")})` : "JSON";
  return { element: field(slot.label, area, hint(schema, slot, kind)), read };
}

/**
 * @param {Schema} schema
 * @param {Slot} slot
 * @returns {Control}
 */
function nullable(schema, slot) {
  const isNull = slot.initial === "null";
  const inner = control(schema, { ...slot, nullable: true, ...(isNull && { initial: undefined, optional: false }) });
  const holder = h("fieldset", { class: "data-fields" }, inner.element);
  function toggle() {
    holder.disabled = box.checked;
    holder.classList.toggle("machine-null", box.checked);
  }
  const box = h("input", { type: "checkbox", checked: isNull, "aria-label": `${slot.path} is null`, onchange: toggle });
  toggle();
  const element = h("div", { class: "machine-line" }, holder, h("label", {}, box, " null"));
  return { element, read: () => (box.checked ? "null" : required(inner.read(), { ...slot, optional: !isNull })) };
}

/**
 * @param {Schema} schema
 * @param {Slot} slot
 * @returns {Control}
 */
function list(schema, slot) {
  /** @type {Set<{item: Control, place: Slot}>} */
  const items = new Set();
  const rows = h("div", { class: "data-fields data-messages" });
  let added = 0;

  /** @param {string} [initial] */
  function add(initial) {
    const index = `[${++added}]`;
    const place = {
      label: slot.label + index,
      path: slot.path + index,
      initial,
      optional: false,
      depth: slot.depth + 1,
    };
    const entry = { item: control(schema.item(), place), place };
    function remove() {
      items.delete(entry);
      row.remove();
      addButton.focus();
    }
    const button = h(
      "button",
      { type: "button", class: "small", "aria-label": `Remove ${place.path}`, onclick: remove },
      "Remove",
    );
    const row = h("div", { class: "machine-line" }, entry.item.element, button);
    items.add(entry);
    rows.append(row);
    return row;
  }

  const addBlank = () => /** @type {HTMLElement | null} */ (add().querySelector("input, select, textarea"))?.focus();
  const addButton = h(
    "button",
    { type: "button", class: "small", "aria-label": `Add to ${slot.path}`, onclick: addBlank },
    "Add",
  );
  for (const initial of itemsOf(slot.initial)) add(initial);
  // The schema omits a default that is mutable or comes from a factory, so the default may not be the empty list.
  const hasHiddenDefault = slot.optional && slot.initial === undefined;
  const note = hasHiddenDefault && " (the default applies until you add an item)";
  const footer = h("div", { class: "row" }, addButton, h("span", { class: "hint" }, hint(schema, slot, "List"), note));
  function read() {
    if (hasHiddenDefault && added === 0) return undefined;
    return `[${[...items].map(({ item, place }) => required(item.read(), place)).join(",")}]`;
  }
  return { element: group(slot, [rows, footer]), read };
}

/**
 * @param {Schema} schema
 * @param {Slot} slot
 * @returns {Control}
 */
function record(schema, slot) {
  const { elements, read } = recordFields(schema, slot);
  return { element: group(slot, elements), read };
}

/**
 * An optional field that still shows its own default is omitted, so that the member applies the default.
 * @param {Schema} schema
 * @param {Slot} slot
 */
function recordFields(schema, slot) {
  const given = fieldsOf(slot.initial);
  const fields = schema.properties().map(([name, property]) => {
    const optional = !schema.get("required")?.includes(name);
    const initial = given.get(name) ?? property.keywords.get("default");
    const place = {
      label: name,
      path: slot.path ? `${slot.path}.${name}` : name,
      initial,
      optional,
      depth: slot.depth + 1,
    };
    const built = control(property, place);
    return { place, built, untouched: optional && !given.has(name) ? readIfComplete(built) : undefined };
  });
  function read() {
    const pairs = fields.flatMap(({ place, built, untouched }) => {
      const value = required(built.read(), place);
      return value === undefined || value === untouched ? [] : `${JSON.stringify(place.label)}:${value}`;
    });
    return `{${pairs.join(",")}}`;
  }
  return { elements: fields.map(({ built }) => built.element), read };
}

/** @param {Control} built */
function readIfComplete(built) {
  try {
    return built.read();
  } catch {
    return undefined;
  }
}

/**
 * @param {string | undefined} value
 * @param {Slot} slot
 */
function required(value, slot) {
  if (value === undefined && !slot.optional) throw new Error(`enter a value for ${slot.path}`);
  return value;
}

/**
 * @param {Slot} slot
 * @param {HTMLElement[]} children
 */
function group(slot, children) {
  return h("fieldset", { class: "data-fields machine-group" }, h("legend", {}, slot.label), children);
}
