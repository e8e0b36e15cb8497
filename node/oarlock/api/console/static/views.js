/**
 * Lists the console's views in the order of the navigation.
 *
 * A view is an entry in VIEWS and a directory `views/NAME/`, which contains `style.css` and `index.js`. The module
 * exports `mount(root, context)`, which fills the empty element `root` and starts with an `h1`. Style sheets stay
 * loaded, so a view's selectors begin with `.view-NAME`, which is the class of `root`, or use its own class prefix.
 *
 * The address of a view is `#/NAME?parameter=value`. If only the parameters change, the frame calls the listener that
 * the view passed to `context.onNavigate`. If there is no listener, the frame closes the view and mounts it again.
 * After a sign-in, the frame always does that. Data that a module keeps between mounts must use `onTokenChange`.
 */

/**
 * @typedef {object} Settings
 * @property {string} version The version of Oarlock that serves the page.
 * @property {string | null} machine The name of the custom state machine, or null for the key-value store.
 * @property {boolean} needs_token True if authentication is enabled and the browser presented no certificate.
 * @property {boolean} playground True if `oarlock dev` serves the page.
 * @property {boolean} kubernetes True if the member runs in a Pod of a RaftCluster.
 */

/**
 * @typedef {object} Context
 * @property {AbortSignal} signal Fires when the view closes. Pass it to every request, stream and poll.
 * @property {Settings} settings
 * @property {URLSearchParams} params The parameters in the address when the view was mounted.
 * @property {(listener: (params: URLSearchParams) => void) => void} onNavigate
 */

/** @typedef {{name: string, title: string, applies: (settings: Settings) => boolean}} View */

/** @type {View[]} */
export const VIEWS = [
  { name: "playground", title: "Playground", applies: (settings) => settings.playground },
  { name: "overview", title: "Overview", applies: () => true },
  { name: "keys", title: "Keys", applies: (settings) => settings.machine === null },
  { name: "locks", title: "Locks", applies: (settings) => settings.machine === null },
  { name: "machine", title: "State machine", applies: (settings) => settings.machine !== null },
  { name: "usage", title: "Usage", applies: (settings) => settings.machine === null },
  { name: "load", title: "Load", applies: () => true },
];
