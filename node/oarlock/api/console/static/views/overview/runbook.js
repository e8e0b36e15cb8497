/** Shows a section of the runbook in a dialog. The parameter `runbook` of the current view selects it. */

import { h, replace } from "../../lib/dom.js";
import { href, parseRoute } from "../../lib/routes.js";
import { SECTIONS } from "./runbook_sections.js";

/** @typedef {string | {code: string} | {strong: string} | {link: string, target: string}} Span */
/** @typedef {{code: string} | {paragraph: Span[]} | {list: Span[][]}} Block */
/** @typedef {{title: string, blocks: Block[]}} Section */

const CONVENTIONS =
  "NAME is the name of the RaftCluster. The oarlock commands are for clusters without Kubernetes, and need" +
  " OARLOCK_TOKEN_FILE and OARLOCK_PEERS. Paths that start with docs/ are pages of the manual.";

/**
 * Returns an address in the current view, which is the Overview or the playground.
 * @param {string} [section] Without a section, the dialog is closed.
 */
export function runbookHref(section) {
  return href(parseRoute(location.hash).name, { runbook: section });
}

/**
 * @param {AbortSignal} signal
 * @param {boolean} onKubernetes
 */
export function runbookDialog(signal, onKubernetes) {
  const element = h("dialog", { class: "overview-runbook", "aria-labelledby": "runbook-title", onclose: closed });
  let isSelected = false;

  function closed() {
    if (isSelected && !element.open && !signal.aborted) location.replace(runbookHref());
  }

  /** @param {URLSearchParams} params */
  function show(params) {
    const name = params.get("runbook") ?? "";
    isSelected = Object.hasOwn(SECTIONS, name);
    if (!isSelected) return element.close();
    const { title, blocks } = SECTIONS[name];
    const close = h("button", { type: "button", onclick: () => element.close() }, "Close");
    const heading = h("div", { class: "toolbar" }, h("h2", { id: "runbook-title" }, `Runbook: ${title}`), close);
    const content = blocks.map((one) => ("code" in one && !onKubernetes ? hostCommands(one.code) : block(one)));
    replace(element, h("div", { class: "stack" }, heading, content, h("p", { class: "hint" }, CONVENTIONS)));
    if (!element.open) element.showModal();
    close.focus();
  }

  return { element, show };
}

/**
 * Shows the commands for a cluster without Kubernetes, and folds the others away.
 * @param {string} code
 */
function hostCommands(code) {
  const commands = code.split(/(?<!\\)\n/);
  const [forHosts, forPods] = [false, true].map((wanted) =>
    commands.filter((command) => command.startsWith("kubectl ") === wanted).join("\n"),
  );
  return [
    forHosts && h("pre", {}, forHosts.replace(/ +# without Kubernetes$/gm, "")),
    forPods && h("details", {}, h("summary", {}, "Commands for Kubernetes"), h("pre", {}, forPods)),
  ];
}

/** @param {Block} content */
function block(content) {
  if ("code" in content) return h("pre", {}, content.code);
  if ("paragraph" in content) return h("p", {}, content.paragraph.map(span));
  return h(
    "ul",
    {},
    content.list.map((item) => h("li", {}, item.map(span))),
  );
}

/** @param {Span} content */
function span(content) {
  if (typeof content === "string") return content;
  if ("code" in content) return h("code", {}, content.code);
  if ("strong" in content) return h("strong", {}, content.strong);
  if (content.target.startsWith("#")) return h("a", { href: runbookHref(content.target.slice(1)) }, content.link);
  return h("span", {}, content.link, " ", h("span", { class: "muted" }, `(docs/${content.target})`));
}
