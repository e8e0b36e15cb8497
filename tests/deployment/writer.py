"""Writes new keys with the Python client's default settings until its standard input closes, and then prints a report.

It runs inside the sandbox, and takes its endpoints and credentials from the environment.
"""

import json
import select
import sys
import time
import uuid

from oarlock.client import Client

prefix, acknowledged, errors, slowest_seconds = f"{uuid.uuid4()}/", set(), [], 0.0
with Client() as store:
    store.put(prefix, "")
    print("writing")
    while not select.select([sys.stdin], [], [], 0.05)[0]:
        key, started_at = f"{prefix}{len(acknowledged) + len(errors)}", time.monotonic()
        try:
            store.put(key, key)
            acknowledged.add(key)
        except Exception as error:
            errors.append(repr(error))
        slowest_seconds = max(slowest_seconds, round(time.monotonic() - started_at, 1))
    lost = sorted(acknowledged - {item.text for item in store.list(prefix)})
report = {"acknowledged": len(acknowledged), "errors": errors, "lost": lost, "slowest_seconds": slowest_seconds}
print(json.dumps(report))
