"""Encodes peer frames and state machine calls, for tests that pass them directly to the code under test."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import google_crc32c

from oarlock.peers.frames import HEADER
from oarlock.typed.call_encoding import encode_legacy_call
from oarlock.typed.calls import Call


def encode_frame(payload: bytes) -> bytes:
    return HEADER.pack(len(payload), google_crc32c.value(payload)) + payload


def payload_of(call: Call, arguments: tuple[Any, ...], named: Mapping[str, Any], *, keyed: bool = False) -> bytes:
    """Encodes a call in a format that every cluster version accepts. Raises TypeError if the arguments do not match."""
    return encode_legacy_call(call, call.signature.bind(arguments, named), keyed=keyed)
