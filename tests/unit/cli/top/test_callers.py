"""Tests the text that `oarlock top --callers` shows."""

import pytest
from rich.cells import cell_len

from oarlock.cli.top.load_layout import load_lines
from oarlock.wire.load_models import CallerLoad, LoadRates, LoadResponse, MemberLoad, PrefixLoad, SlowRequestReport

RATES = LoadRates(requests=1200, errors=0.017, slow=0, request_bytes=300, response_bytes=5 << 20, keys=90_000)


def load_of(caller: str, prefix: str, rows: int = 1) -> LoadResponse:
    members = [MemberLoad("a-1", "a", None, RATES, 2048, 1 << 30), MemberLoad("b-1", "b", "timeout", None, None, None)]
    slow = SlowRequestReport("a", 0, "GET /v1/kv", caller, prefix, False, 0, 0, 5000, 2000, 100, 1500, 0, 0, 400)
    prefixes = [PrefixLoad(caller, prefix, 0.9, RATES)] * rows + [PrefixLoad(None, None, 0.1, RATES)]
    return LoadResponse(0, "a-1", 5, members, [CallerLoad(caller, 0.9, RATES, 2048)] * rows, prefixes, [slow] * rows)


def test_view_shows_members_callers_prefixes_and_slow_requests() -> None:
    _, *lines, slow = (" ".join(line.text.split()) for line in load_lines(load_of("shop", "carts/")) if line.text)
    assert lines == [
        "a: 1,200 requests/s, request memory 2.0 KiB of 1.0 GiB",
        "b is not included: timeout",
        "CALLER SHARE REQ/S KEYS/S IN/S OUT/S ERRORS/S SLOW/S MEMORY",
        "shop 90% 1,200 90,000 300 B 5.0 MiB 0.017 0 2.0 KiB",
        "CALLER PREFIX SHARE REQ/S KEYS/S IN/S OUT/S ERRORS/S SLOW/S",
        "shop carts/ 90% 1,200 90,000 300 B 5.0 MiB 0.017 0",
        "(other) (other) 10% 1,200 90,000 300 B 5.0 MiB 0.017 0",
        "SLOW AT MEMBER CALLER METHOD PREFIX KEYS TOOK MOSTLY",
    ]
    assert slow.endswith(" a shop GET /v1/kv carts/ 5,000 2.0 s memory 75%")


@pytest.mark.parametrize("name", ["shop", "x" * 130, "鍵" * 40, "\x1b[2J\x9b\r\n\u202e" * 9], ids=range(4))
def test_all_tables_fit_a_small_terminal_and_no_name_controls_it(name: str) -> None:
    lines = load_lines(load_of(name, name, rows=50), 79, 24)
    assert len(lines) == 24
    assert all(line.text.isprintable() and cell_len(line.text) <= 79 for line in lines)
    assert sum("CALLER" in line.text for line in lines) == 3
