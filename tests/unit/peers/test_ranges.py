"""Which bytes of a snapshot's file a request gets (RFC 9110, 13.1.1 and 14.2)."""

import pytest

from oarlock.peers.snapshot_serve import RangeResponse, evaluate_range

DIGEST = "ab" * 32
OTHER = "cd" * 32


@pytest.mark.parametrize(
    ("range_header", "response"),
    [
        (None, RangeResponse(200, 0, 100)),
        ("bytes=0-9", RangeResponse(206, 0, 10, partial=True)),
        ("bytes=90-", RangeResponse(206, 90, 100, partial=True)),
        ("bytes=90-1000", RangeResponse(206, 90, 100, partial=True)),
        ("bytes=99-99", RangeResponse(206, 99, 100, partial=True)),
        ("bytes=100-", RangeResponse(416)),
        ("bytes=100-200", RangeResponse(416)),
        ("bytes=9-8", RangeResponse(416)),
        ("bytes=-5", RangeResponse(416)),
        ("bytes=0-1,5-6", RangeResponse(416)),
        ("lines=0-1", RangeResponse(416)),
        ("bytes=0-9x", RangeResponse(416)),
        ("bytes=0-9\n", RangeResponse(206, 0, 10, partial=True)),  # white space around a value is none of it
        ("bytes=" + "9" * 19 + "-", RangeResponse(416)),
        ("", RangeResponse(416)),
    ],
)
def test_range_header_selects_the_expected_bytes(range_header: str | None, response: RangeResponse) -> None:
    assert evaluate_range(100, DIGEST, None, range_header) == response
    assert evaluate_range(100, DIGEST, f'"{DIGEST}"', range_header) == response


@pytest.mark.parametrize("if_match", [f'"{OTHER}"', DIGEST, "", f'W/"{DIGEST}"'])
def test_mismatched_if_match_digest_is_rejected_with_412(if_match: str) -> None:
    """Rule 19: ranges name the digest; a range of another file is worse than none."""
    assert evaluate_range(100, DIGEST, if_match, "bytes=0-9").status == 412


def test_an_empty_file_has_no_ranges() -> None:
    assert evaluate_range(0, DIGEST, None, "bytes=0-") == RangeResponse(416)
    assert evaluate_range(0, DIGEST, None, None) == RangeResponse(200, 0, 0)
