/** Shows the cluster's health in the header and in the tab's title, whichever view is open. */

import { h, replace, update } from "../lib/dom.js";
import { messageOf } from "../lib/format.js";
import { href } from "../lib/routes.js";
import { followOverview } from "../views/overview/feed.js";
import { TONES } from "../views/overview/model.js";
import { setTitle } from "./title.js";

const OUTDATED_MS = 10_000; // No request ends while the console waits for a new token, for example.

/** @param {HTMLElement} root */
export function showHealth(root) {
  const link = h("a", { href: href("overview") });
  replace(root, link);
  let expiry = 0;

  /**
   * @param {import("../lib/widgets.js").Tone} tone
   * @param {string} text A sentence that has a summary before its first colon, as a verdict does.
   */
  function show(tone, text) {
    const [summary] = text.split(":");
    link.className = `badge frame-health ${tone}`;
    link.title = text;
    update(link, summary);
    setTitle({ health: document.hidden ? "" : summary });
    clearTimeout(expiry);
    if (tone !== "neutral") expiry = setTimeout(forget, OUTDATED_MS);
  }

  /** A hidden tab receives no overviews, so neither its title nor its header may keep the last verdict. */
  const forget = () => show("neutral", "Checking…");

  forget();
  document.addEventListener("visibilitychange", forget);
  followOverview({
    isLive: false,
    onOverview: ({ verdict }) => show(TONES[verdict.level], verdict.text),
    onError: (error) => show("neutral", `Status unknown: ${messageOf(error)}`),
  });
}
