"""Reports the recent load of the whole cluster by caller and key prefix, for `GET /v1/load`.

Each member records only its own load (`own_report`). `LoadRoutes` fetches the other members' reports from their peer
ports, and `load_response` merges them. The route is needed during an overload, so it uses neither the log nor FastAPI.

Invariants:
* Only administrators get a response, because it names callers and keys. See safety rule 36 (replicated permissions).
* A report is condensed to a limited size, but keeps its totals. See safety rule 33 (bounded resources).
"""
