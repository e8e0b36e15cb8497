/** Builds the tab's title from the cluster's health and the name of the view. */

const parts = { health: "", view: "" };

/** @param {Partial<typeof parts>} changed */
export function setTitle(changed) {
  Object.assign(parts, changed);
  document.title = [parts.health, parts.view, "Oarlock"].filter(Boolean).join(" · ");
}
