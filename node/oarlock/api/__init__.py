"""Serves a member's three ports: the client port (2379), the peer port (2380) and the metrics port (2381).

`Servers.start` runs all ports on the member's event loop. Each port has one ASGI application: `ClientApp`, `PeerApp` or
`OpsApp`. Start with `ClientApp`, which dispatches to the store's or the custom state machine's routes, etcd's JSON
gateway and the console. gRPC calls on the same port go to `EtcdAdapter`. Handlers parse a request, call
`oarlock.service` or the node, and encode the response. Small, frequent requests take a fast path without an asyncio
task, and the other frequent routes use raw ASGI. Rarely used routes use FastAPI, which is loaded on first use.

Invariants:
* An error has the outcome `not_applied` only if the write will never take effect. No handler therefore acts on an
  incomplete request. See safety rule 8 (write outcomes).
* One table decides for every protocol whether a client's request is served, waits or is rejected while the member
  starts or stops. See safety rule 43 (client lifecycle).
* Every request on the peer port must carry the cluster token.
* Connections and requests have limits on their number, size and duration. See safety rule 33 (bounded resources).
"""
