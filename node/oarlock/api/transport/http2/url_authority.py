"""Accepts the calls of etcd 3.4's Go client that have a whole URL as their `:authority`.

That client opens a separate connection for a call to one specific member, such as `Status` or `Defragment`, and sends
the endpoint unchanged. etcd ignores the field, as Oarlock does. However, libnghttp2 resets a stream whose authority
contains a slash, and ngh2 cannot disable that check. This module replaces the two slashes after the scheme with dots.

* Only the authority of a connection's first request is changed, and only if it is encoded as grpc-go encodes it.
* Both characters have Huffman codes of six bits, so the sizes of the frame and of the HPACK table entry stay the same.
"""

import re
from typing import Final

# The HEADERS frame of stream 1, without padding or priority: POST, the scheme, and the start of a literal path.
_FIRST_REQUEST: Final = re.compile(rb"...\x01\x04\x00\x00\x00\x01\x83[\x86\x87][\x44\x45][^\x7f\xff]", re.DOTALL)
_AUTHORITY: Final = re.compile(rb"\x41[\x86-\xfe]")  # A Huffman-coded literal of 6 to 126 bytes.
_PREFIX_BYTES: Final = 6
# The Huffman codes are from RFC 7541, appendix B.
_CODES: Final = {"h": "100111", "t": "01001", "p": "101011", "s": "01000", ":": "1011100", "/": "011000", ".": "010111"}


def _bits(text: str) -> str:
    return "".join(_CODES[character] for character in text)


_REPLACEMENTS: Final = [(_bits(f"{scheme}://"), _bits(f"{scheme}:..")) for scheme in ("http", "https")]


def without_url_authority(data: bytes, start: int) -> bytes:
    """Returns `data` with a valid authority in the first request. `start` is the offset of any frame in `data`.

    Nothing is buffered, so a frame that is split before the end of the URL's scheme stays unchanged.
    """
    while start < len(data):
        end = start + 9 + int.from_bytes(data[start : start + 3])
        if request := _FIRST_REQUEST.match(data, start, end):
            authority = _AUTHORITY.match(data, request.end() + (request[0][-1] & 0x7F), end)
            if authority and authority.end() + _PREFIX_BYTES <= min(end, len(data)):
                return _replace_slashes(data, authority.end())
            break
        start = end
    return data


def _replace_slashes(data: bytes, start: int) -> bytes:
    end = start + _PREFIX_BYTES
    bits = "".join(f"{byte:08b}" for byte in data[start:end])
    for old, new in _REPLACEMENTS:
        if bits.startswith(old):
            return data[:start] + int(new + bits[len(new) :], 2).to_bytes(_PREFIX_BYTES) + data[end:]
    return data
