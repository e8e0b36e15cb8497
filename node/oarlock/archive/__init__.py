"""Copies a cluster's log to a store, and rebuilds the state of any archived point (safety rule 54, archives).

An archive consists of bases, which are complete backups, and chunks, which hold log entries. They are grouped into
timelines, each of which belongs to one cluster ID. `writing` is the archiver, and `reading` is everything that replays
an archive. The other modules define the format, and serve the archiver's status. Start with `BaseName`, `ChunkName` and
`build_catalog`, which derives the restorable ranges from a listing.

Invariants:
* An archive holds only applied entries, which are committed. The archiver therefore needs no lock or hold on the log.
* Bases and chunks are immutable, and their content is used only if it matches the digest in their name.
* The names hold everything that listing, retention and a restarted archiver need, so these need no decryption key.
"""
