"""Implements the playground, which is the web console of `oarlock dev` with extra controls that make members fail.

`serving` runs `PlaygroundApp` in its own thread. `Forwarder` passes the console's API requests to a responsive member,
and `Load` sends a light stream of writes. `oarlock serve` has no playground.

Invariants:
* Only the main thread kills, pauses, resumes and restarts members. `Actions` passes the requests to that thread.
* The port listens on loopback unless `--host` is given. It always checks `Host` and `Origin`, so that another site
  cannot use the controls.
* The forwarder has no credentials, so the members apply their usual checks to the browser's requests.
"""
