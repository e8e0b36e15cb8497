/**
 * The Usage view, which shows what fills the store. Its address selects a prefix (`prefix`).
 *
 * A scan starts only if the user asks for it, or opens a prefix within an earlier scan. It is never repeated
 * automatically.
 */

import { parseKey, showKey } from "../../data/bytes.js";
import { prefixForm } from "../../data/names.js";
import { showPages } from "../../data/pages.js";
import { pathLinks, readablePrefixes } from "../../data/path.js";
import { h, replace } from "../../lib/dom.js";
import { formatCount } from "../../lib/format.js";
import { href } from "../../lib/routes.js";
import { successiveSignals } from "../../lib/timing.js";
import { errorNotice, timestamp } from "../../lib/widgets.js";
import { report } from "./report.js";
import { isWithinKeptScan, keptScan, runScan } from "./scans.js";

/** @import { Bytes } from "../../data/bytes.js" */
/** @import { Page } from "../../data/pages.js" */

const INTRODUCTION = "A scan adds up the sizes of the keys and their history. In a large store, it can take minutes.";

/**
 * @param {HTMLElement} root
 * @param {import("../../views.js").Context} context
 */
export function mount(root, context) {
  showPages(root, context, "Usage", (page) => {
    const prefix = parseKey(page.params.get("prefix") ?? "");
    return page.permissions.mayRead(prefix) ? scanPage(page, prefix) : forbiddenPage(page, prefix);
  });
}

/**
 * @param {Page} page
 * @param {Bytes} prefix
 */
function forbiddenPage(page, prefix) {
  return [
    h("div", { class: "toolbar" }, prefixForm("usage", prefix)),
    h("section", { class: "card stack" }, pathLinks(prefix, "usage"), readablePrefixes(page, prefix, "usage")),
  ];
}

/**
 * @param {Page} page
 * @param {Bytes} prefix
 */
function scanPage({ signal }, prefix) {
  const [nextScanSignal, nextReportSignal] = [successiveSignals(signal), successiveSignals(signal)];
  const messages = h("div", { class: "data-messages" });
  const status = h("span", { role: "status" });
  const progress = h("span"); // This is not part of `status`, which a screen reader would then read every second.
  const content = h("div", { class: "stack" }, h("p", { class: "empty" }, INTRODUCTION));
  const button = h("button", { type: "button", class: "primary", onclick: startOrCancel });
  let result = keptScan(prefix);
  let isScanning = false;

  /** @param {boolean} scanning */
  function setScanning(scanning) {
    isScanning = scanning;
    const finished = result && ["Scanned at ", timestamp(result.timeMs), ` · Revision ${result.revision}`];
    replace(button, scanning ? "Cancel" : result ? "Scan again" : "Scan");
    replace(status, scanning ? "Scanning…" : finished);
    replace(progress);
  }

  async function startOrCancel() {
    const running = nextScanSignal();
    setScanning(!isScanning);
    if (!isScanning) return;
    replace(messages);
    try {
      result = await runScan(prefix, running, (count) => replace(progress, ` ${formatCount(count, "change")} read`));
      replace(content, report(result, nextReportSignal()));
    } catch (error) {
      if (running.aborted) return;
      replace(messages, errorNotice(error, "The scan failed."));
    }
    setScanning(false);
  }

  setScanning(false);
  if (result) replace(content, report(result, nextReportSignal()));
  else if (isWithinKeptScan(prefix)) void startOrCancel();
  const browse = h("a", { href: href("keys", { prefix: showKey(prefix) }) }, "Browse these keys");
  const state = h("span", { class: "hint" }, status, progress);
  return [
    h("div", { class: "toolbar" }, prefixForm("usage", prefix), h("div", { class: "row" }, browse, button)),
    messages,
    h("section", { class: "card stack" }, h("div", { class: "toolbar" }, pathLinks(prefix, "usage"), state), content),
  ];
}
