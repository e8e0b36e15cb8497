/** Shows the navigation, and keeps the mounted view in step with the address. */

import { h, replace } from "../lib/dom.js";
import { href, parseRoute } from "../lib/routes.js";
import { onTokenChange } from "../lib/session.js";
import { errorNotice } from "../lib/widgets.js";
import { VIEWS } from "../views.js";
import { onAddressChange } from "./leaving.js";
import { setTitle } from "./title.js";

/** @import { Context, Settings, View } from "../views.js" */
/** @typedef {{mount: (root: HTMLElement, context: Context) => void | Promise<void>}} ViewModule */
/** @typedef {{name: string, closer: AbortController, listener?: (params: URLSearchParams) => void}} Mounted */

/** @type {Map<string, Promise<ViewModule>>} */
const modules = new Map();

/**
 * @param {HTMLElement} navigation
 * @param {HTMLElement} main
 * @param {Settings} settings
 */
export function startRouter(navigation, main, settings) {
  const views = VIEWS.filter((view) => view.applies(settings));
  const links = new Map(views.map((view) => [view.name, h("a", { href: href(view.name) }, view.title)]));
  replace(navigation, [...links.values()]);
  /** @type {Mounted | undefined} */
  let mounted;

  function show() {
    const route = parseRoute(location.hash);
    const name = route.name || views[0].name;
    if (mounted?.name === name && mounted.listener) return mounted.listener(route.params);
    mounted?.closer.abort();
    mounted = { name, closer: new AbortController() };
    for (const [linked, link] of links) link.ariaCurrent = linked === name ? "page" : null;
    const view = views.find((one) => one.name === name);
    setTitle({ view: view?.title ?? "Page not found" });
    if (view) void mount(view, main, mounted, settings);
    else replace(main, h("h1", {}, "Page not found"), h("p", {}, "This cluster has no such view. Choose one above."));
  }

  onAddressChange(show);
  onTokenChange(() => {
    mounted?.closer.abort();
    mounted = undefined;
    show();
  });
  show();
  // A browser does not retry a failed import, so all views are loaded while the member is known to respond. If a view
  // fails to load, `mount` reports the error when the user opens that view.
  for (const view of views) load(view.name).catch(() => {});
}

/**
 * @param {View} view
 * @param {HTMLElement} main
 * @param {Mounted} mounted
 * @param {Settings} settings
 */
async function mount(view, main, mounted, settings) {
  const { signal } = mounted.closer;
  const root = h("div", { class: `view view-${view.name}` });
  replace(main, root);
  try {
    const module = await load(view.name);
    if (signal.aborted) return;
    const { params } = parseRoute(location.hash);
    await module.mount(root, {
      signal,
      settings,
      params,
      onNavigate: (listener) => {
        mounted.listener = listener;
      },
    });
  } catch (error) {
    if (signal.aborted) return;
    console.error(error);
    replace(root, h("h1", {}, view.title), errorNotice(error, "The view could not be shown. Reload the page."));
  }
}

/**
 * Loads a view's module and style sheet, once.
 * @param {string} name
 */
function load(name) {
  let loading = modules.get(name);
  if (!loading) {
    const styled = new Promise((done) => {
      document.head.append(
        h("link", { rel: "stylesheet", href: `views/${name}/style.css`, onload: done, onerror: done }),
      );
    });
    loading = Promise.all([import(`../views/${name}/index.js`), styled]).then(([module]) => module);
    modules.set(name, loading);
  }
  return loading;
}
