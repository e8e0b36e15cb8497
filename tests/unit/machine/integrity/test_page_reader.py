"""The page size of a damaged file comes from that file, and not from the host."""

import struct

import pytest

from oarlock.machine.file.meta_page import PAGE_SIZES
from oarlock.machine.integrity.page_reader import PageReader


def leaf(number: int, page_bytes: int) -> bytes:
    node = struct.pack("=IHH", 2, 0, 2) + b"k%dv%d" % (number, number)
    start = page_bytes - 24 - len(node)
    return struct.pack("=QQxxHHHH", number, 1, 2, 2, start, start).ljust(page_bytes - len(node), b"\0") + node


@pytest.mark.parametrize("page_bytes", PAGE_SIZES)
def test_records_are_found_without_the_meta_pages(page_bytes: int) -> None:
    data = bytes(2 * page_bytes) + leaf(2, page_bytes) + leaf(3, page_bytes)
    reader = PageReader(lambda length, offset: data[offset : offset + length], len(data))
    assert list(reader.strays()) == [(b"k2", b"v2"), (b"k3", b"v3")]
