/** Shows the sign-in dialog whenever a token is required, and a button for signing out in the header. */

import { byId, h, replace } from "../lib/dom.js";
import { onTokenRequired, setToken } from "../lib/session.js";
import { hasDraft, keepDraft, takeKeptDraft } from "../lib/unsaved.js";
import { field, notice } from "../lib/widgets.js";

/**
 * @param {HTMLElement} root
 * @param {import("../views.js").Settings} settings
 */
export function showSession(root, settings) {
  const version = h("span", { class: "frame-version" }, `v${settings.version}`);
  // The token and all data are only in memory, so loading the page again removes them.
  const signOut = h("button", { type: "button", class: "small", onclick: () => location.reload() }, "Sign out");
  replace(root, version);
  onTokenRequired(async (reason) => {
    const { token, keepsDraft } = await askForToken(reason, settings);
    if (keepsDraft) keepDraft();
    else takeKeptDraft();
    setToken(token);
    replace(root, version, signOut);
    byId("frame-main").focus({ preventScroll: true });
  });
}

/**
 * @param {string} reason The member's explanation of why it rejected the previous token, if there was one.
 * @param {import("../views.js").Settings} settings
 * @returns {Promise<{token: string, keepsDraft: boolean}>}
 */
function askForToken(reason, settings) {
  return new Promise((resolve) => {
    // The input has no name, so that no form submission can put the token into a URL.
    const input = h("input", {
      type: "password",
      required: true,
      autofocus: true,
      autocomplete: "off",
      pattern: "\\s*[!-~]+\\s*",
      title: "A token consists of ASCII characters, without spaces.",
    });
    const keep = h("input", { type: "checkbox", checked: true });
    /** @param {Event} event */
    function submit(event) {
      event.preventDefault();
      dialog.remove();
      resolve({ token: input.value.trim(), keepsDraft: keep.checked });
      input.value = "";
    }
    /** @type {HTMLDialogElement} */
    const dialog = h(
      "dialog",
      {
        class: "frame-sign-in",
        "aria-labelledby": "sign-in-title",
        closedby: "none",
        onclose: () => dialog.showModal(),
      },
      h(
        "form",
        { class: "stack", onsubmit: submit },
        h("h2", { id: "sign-in-title" }, "Sign in"),
        h("p", {}, "This cluster requires a client token. The console can do only what the token permits."),
        reason && notice("bad", `The token was rejected: ${reason}`),
        field("Token", input, "The token stays in this tab's memory until you reload or close the page."),
        location.protocol === "http:" &&
          !isSecureContext &&
          notice("warn", "This connection is not encrypted, so others on the network can read the token."),
        hasDraft() && h("label", {}, keep, " Keep my unsaved draft"),
        h("div", { class: "actions" }, h("button", { type: "submit", class: "primary" }, "Sign in")),
        tokenHelp(settings),
      ),
    );
    document.body.append(dialog);
    dialog.showModal();
  });
}

/** @param {import("../views.js").Settings} settings */
function tokenHelp({ kubernetes, playground }) {
  /** @type {(title: string, open: boolean, steps: [string, string][]) => HTMLElement} */
  const section = (title, open, steps) =>
    h(
      "details",
      { class: "frame-token-help", open },
      h("summary", {}, title),
      steps.map(([text, command]) => [h("p", {}, text), h("pre", {}, command)]),
    );
  if (playground) {
    return section("Get a token for this development cluster", true, [
      [
        "Use the administrator token that oarlock auth enable printed. To get a new token, add the options --token-file and --peer of that command to the first of these commands:",
        "oarlock cluster credentials administrator --admin\ncat administrator/token",
      ],
    ]);
  }
  return [
    section("Get a token on Kubernetes", kubernetes, [
      [
        "Replace NAME with the cluster's name. This command opens the console and signs you in:",
        "kubectl raft console NAME",
      ],
      [
        "This command prints the administrator token. Both commands need permission to read this Secret:",
        "kubectl get secret NAME-client-admin -o jsonpath='{.data.token}' | base64 -d",
      ],
    ]),
    section("Get a token on hosts", !kubernetes, [
      [
        "Every credentials directory contains a token. In the directory with cluster.env, after you have loaded that file, these commands create the administrator's credentials and print the token:",
        "oarlock cluster credentials administrator --admin\ncat administrator/token",
      ],
      [
        "An administrator can also create a token for one prefix:",
        "oarlock token create NAME --read app/ --write app/",
      ],
    ]),
  ];
}
