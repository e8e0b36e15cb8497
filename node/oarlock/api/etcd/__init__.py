"""Serves etcd's v3 API by translating its messages into calls of `oarlock.service`.

`all_procedures` lists one `Procedure` for each of etcd's methods. `EtcdAdapter` adds the work that they share, such as
parsing, authentication and the conversion of errors. Each call is an `Rpc`, which exchanges serialized protobuf
messages with an `oarlock.api.rpc.Call`, so the same code serves gRPC and the JSON gateway. A procedure can have a fast
path that needs no asyncio task. Start with `EtcdAdapter` and `KvService`.

Invariants:
* etcd's clients recognize an error by its exact text, so the texts of etcd's errors must not be reworded.
* A failed write that may have taken effect never gets a status that makes etcd's Go client repeat it. See safety rule 8
  (write outcomes).
* Methods that use the store require cluster version 4. They never report revision 0, which etcd's clients interpret as
  the latest revision.
* An `Rpc` ends exactly once. Its callbacks never raise, because the transport and the Raft driver call them directly.
"""
