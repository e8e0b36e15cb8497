"""Encodes peer frames, for tests that pass them directly to the code under test."""

import google_crc32c

from oarlock.peers.frames import HEADER


def encode_frame(payload: bytes) -> bytes:
    return HEADER.pack(len(payload), google_crc32c.value(payload)) + payload
