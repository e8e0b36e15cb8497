"""Serves the web console, which consists of the plain JavaScript modules in `static/` and has no build step.

`ConsoleApp` serves the files, both on a member (`member_console`) and in the playground of `oarlock dev`. The files
contain no cluster data, so they need no token. The page is an ordinary client of the HTTP API, which applies its usual
permission checks. `views.js` lists the views, `lib/api.js` sends all requests, and `lib/dom.js` creates all elements.
"""
