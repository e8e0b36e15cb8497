/**
 * Edits or creates a key with compare-and-set.
 *
 * If the key has changed since the editor opened, the editor shows the other version and keeps the draft. Only a
 * separate button overwrites that version, and only the version that is on the screen.
 */

import { parseKey, startsWith } from "../../data/bytes.js";
import { indentJson, isJson } from "../../data/json_text.js";
import { keyInput } from "../../data/names.js";
import { isJsonDocument, valueViewer } from "../../data/values.js";
import { writeError } from "../../data/writes.js";
import { ApiError } from "../../lib/api.js";
import { runChange } from "../../lib/changes.js";
import { h, replace, update } from "../../lib/dom.js";
import { trackDraft } from "../../lib/unsaved.js";
import { confirmDialog, errorNotice, field, notice, VERBATIM } from "../../lib/widgets.js";
import { describeLayout, draftValue, hexDraft, textDraft } from "./drafts.js";
import { readLease } from "./lease_pages.js";
import { putKey, readKey } from "./store.js";

/** @import { Bytes } from "../../data/bytes.js" */
/** @import { Page } from "../../data/pages.js" */
/** @import { Draft } from "./drafts.js" */
/** @import { Expiry, Item } from "./store.js" */

/**
 * @typedef {object} Edit
 * @property {Bytes} key
 * @property {boolean} asksForKey True if the user enters the key, for which `key` is a suggestion.
 * @property {Item | null} base The version to replace, or null to create the key.
 * @property {Bytes} value The initial content.
 * @property {string | undefined} [earlierLease] The lease of the version from which `value` is restored.
 * @property {{name: string, ttl: string, draft: Draft}} [typed] The input of an editor that a sign-in has closed.
 */

/**
 * @param {Page} page
 * @param {Edit} edit
 * @param {(saved: {key: Bytes, item: Item} | null) => void} onClose Receives null if the user canceled.
 */
export function keyEditor({ signal, permissions }, edit, onClose) {
  const { key, asksForKey, base, value, earlierLease, typed } = edit;
  const name = keyInput(key, { required: true });
  const ttl = h("input", { type: "number", min: 1, value: typed?.ttl });
  const messages = h("div", { class: "data-messages" });
  const content = valueInput(value, typed?.draft, messages);
  const cancel = h("button", { type: "button", onclick: () => close(null) }, "Cancel");
  const ttlHint = `This version had lease ${earlierLease}. Leave the field blank to use that lease, if it still exists.`;
  const controls = h(
    "fieldset",
    { class: "data-fields" },
    asksForKey && field("Key", name, "Write a backslash as \\\\, and any other byte as \\xNN."),
    content.element,
    base?.lease
      ? h("p", { class: "hint" }, `The key stays attached to lease ${base.lease}, and is deleted when that lease ends.`)
      : earlierLease && field("TTL in seconds", ttl, ttlHint),
    h("div", { class: "actions" }, cancel, h("button", { class: "primary" }, "Save")),
  );
  if (typed) name.value = typed.name;
  const closer = new AbortController();
  trackDraft(unsaved, AbortSignal.any([signal, closer.signal]));

  /** @returns {Edit | null} */
  function unsaved() {
    if (name.value === name.defaultValue && !content.hasChanged()) return null;
    return { ...edit, typed: { name: name.value, ttl: ttl.value, draft: content.draft() } };
  }

  /** @type {typeof onClose} */
  function close(saved) {
    closer.abort();
    onClose(saved);
  }

  /**
   * Returns null if the user does not want to make a restored value permanent.
   * @param {Item | null} replaced
   * @returns {Promise<Expiry | null>}
   */
  async function chooseExpiry(replaced) {
    if (replaced?.lease || base?.lease || !earlierLease) return {};
    if (ttl.value) return { ttl_seconds: String(ttl.valueAsNumber) };
    if (await isUsable(earlierLease, signal)) return { lease: earlierLease };
    const message = "The lease of this version is no longer available. To let the key expire, cancel and enter a TTL.";
    const question = { title: "Make the key permanent?", message, action: "Save without a TTL", signal };
    return (await confirmDialog(question)) ? {} : null;
  }

  /**
   * @param {Bytes} target
   * @param {Item | null} replaced
   */
  function save(target, replaced) {
    return runChange([controls], async () => {
      replace(messages);
      try {
        const bytes = content.read();
        if (content.breaksJson() && !(await confirmInvalidJson(signal))) return;
        const expiry = await chooseExpiry(replaced);
        if (!expiry) return;
        const item = await putKey(target, bytes, replaced, expiry, { signal, messages });
        if (item) {
          if (!signal.aborted) close({ key: target, item });
        } else if (permissions.mayRead(target)) showConflict(target, await readKey(target, signal));
        else replace(messages, notice("bad", "The key was not saved, because it already exists."));
      } catch (error) {
        replace(messages, writeError(error, "The key was not saved."));
      }
    });
  }

  /**
   * @param {Bytes} target
   * @param {Item | null} other
   */
  function showConflict(target, other) {
    let cause = "The key has been deleted, or its lease has ended.";
    let action = base?.lease ? "Create the key without a lease" : "Create the key";
    if (other && base) {
      cause = `This value was written at revision ${other.mod_revision}:`;
      action = `Overwrite revision ${other.mod_revision}`;
    } else if (other) {
      cause = "A key with this name already exists, and has this value:";
      action = "Overwrite the existing key";
    }
    const overwrite = h("button", { type: "button", class: "danger", onclick: () => save(target, other) }, action);
    const conflict = h(
      "div",
      { class: "notice warn data-question", role: "alert", tabindex: -1 },
      h("p", {}, h("strong", {}, "Your draft was not saved."), ` ${cause}`),
      other && valueViewer("Conflicting value", other.value).element,
      other?.lease && h("p", {}, `This version is attached to lease ${other.lease}, which an overwrite keeps.`),
      other && !other.lease && base?.lease && h("p", {}, "This version has no lease, so an overwrite never expires."),
      h("div", { class: "row" }, overwrite),
    );
    replace(messages, conflict);
    conflict.focus();
  }

  /** @param {Event} event */
  function submit(event) {
    event.preventDefault();
    void save(asksForKey ? parseKey(name.value) : key, base);
  }

  name.addEventListener("input", () => replace(messages)); // A conflict applies only to the previous key.
  const title = h("h2", {}, base ? `Edit revision ${base.mod_revision}` : "New key");
  const element = h("form", { class: "card stack", onsubmit: submit }, title, controls, messages);
  function focus() {
    name.setSelectionRange(name.value.length, name.value.length);
    (asksForKey ? name : content.area).focus();
  }
  return { element, focus };
}

/**
 * @param {string} lease
 * @param {AbortSignal} signal
 */
async function isUsable(lease, signal) {
  try {
    return (await readLease(lease, signal)) !== null;
  } catch (error) {
    if (error instanceof ApiError && error.status === 403) return false;
    throw error;
  }
}

/**
 * @param {Bytes} value
 * @param {Draft | undefined} typed
 * @param {HTMLElement} messages
 */
function valueInput(value, typed, messages) {
  const first = textDraft(value) ?? hexDraft(value);
  const wasJson = !first.layout.hex && isJsonDocument(first.text);
  let { layout } = first;
  const area = h("textarea", { ...VERBATIM, rows: 12 });
  const hint = h("span", { class: "hint" });
  const draft = () => ({ text: area.value, layout });
  const read = () => draftValue(draft());

  /**
   * @param {string} label
   * @param {() => Draft} convert
   */
  function button(label, convert) {
    function click() {
      try {
        load(convert());
        replace(messages);
      } catch (error) {
        replace(messages, errorNotice(error));
      }
    }
    return h("button", { type: "button", class: "small", onclick: click }, label);
  }

  const asText = button("Text", () => {
    const draft = textDraft(read());
    if (!draft) throw new Error("this value cannot be edited as text, because it is binary or has mixed line endings");
    return draft;
  });
  const asHex = button("Hex", () => hexDraft(read()));
  const indent = button("Indent JSON", () => {
    if (!isJson(area.value)) throw new Error("the text is not valid JSON");
    return { text: indentJson(area.value), layout };
  });

  /** @param {Draft} draft */
  function load(draft) {
    layout = draft.layout;
    area.value = draft.text;
    asText.ariaPressed = String(!layout.hex);
    asHex.ariaPressed = String(layout.hex);
    indent.hidden = layout.hex;
    update(hint, describeLayout(layout));
  }

  function hasChanged() {
    try {
      const bytes = read();
      return bytes.length !== value.length || !startsWith(bytes, value);
    } catch {
      return true; // The initial content is always valid.
    }
  }

  load(typed ?? first);
  const tools = h("div", { class: "row" }, h("div", { class: "data-choices" }, asText, asHex), indent);
  const element = h("div", { class: "data-viewer" }, field("Value", area), h("div", { class: "toolbar" }, tools, hint));
  return { element, area, read, draft, hasChanged, breaksJson: () => wasJson && !layout.hex && !isJson(area.value) };
}

/** @param {AbortSignal} signal */
function confirmInvalidJson(signal) {
  const message = "The value was valid JSON, but the new text is not. Programs may fail to read it.";
  return confirmDialog({ title: "Save invalid JSON?", message, action: "Save anyway", signal });
}
