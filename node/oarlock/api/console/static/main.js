/** Starts the console: reads the settings, asks for a token if necessary, and shows the view in the address. */

import { showConnection } from "./frame/connection.js";
import { showHealth } from "./frame/health.js";
import { startRouter } from "./frame/router.js";
import { showSession } from "./frame/sign_in.js";
import { getJson } from "./lib/api.js";
import { discardRepeatedInput } from "./lib/changes.js";
import { byId, replace } from "./lib/dom.js";
import { requireToken } from "./lib/session.js";
import { errorNotice } from "./lib/widgets.js";

discardRepeatedInput();
showConnection(byId("frame-connection"));
try {
  /** @type {import("./views.js").Settings} */
  const settings = await getJson("console/settings.json");
  showSession(byId("frame-session"), settings);
  if (settings.needs_token) await requireToken();
  showHealth(byId("frame-health"));
  startRouter(byId("frame-navigation"), byId("frame-main"), settings);
} catch (error) {
  replace(byId("frame-main"), errorNotice(error, "The console could not start. Reload the page."));
}
