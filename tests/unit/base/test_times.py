from datetime import UTC, datetime

import pytest

from oarlock.base.times import format_time, parse_time, unix_ms

NOW = datetime(2027, 1, 31, 15, 35, tzinfo=UTC)


@pytest.mark.parametrize(
    "text",
    [
        *("90m ago", "1h30m ago", " 1.5 hours  ago\r\n", "2027-01-31T14:05:00.000Z", "2027-01-31t14:05z"),
        *("2027-01-31 14:05:00 UTC", "2027-01-31T15:05:00+01:00", "2027-01-31 09:05:00.000000001 -0500 EST"),
    ],
)
def test_common_forms_are_accepted(text):
    assert format_time(unix_ms(parse_time(text, NOW))) == "2027-01-31T14:05:00.000Z"


@pytest.mark.parametrize("text", ["2027-01-31T14:05:00", "2027-01-31 14:05", "2027-01-31 14:05 IST"])
def test_a_time_without_an_offset_is_ambiguous(text):
    with pytest.raises(ValueError, match="ambiguous"):
        parse_time(text, NOW)


@pytest.mark.parametrize(
    "text",
    [
        "",
        "ago",
        "10m",
        "10 ago",
        "1M ago",
        "-5m ago",
        "99999d ago",
        "14:05",
        "2027-01-31",
        "01/02/2027",
        "1801404300",
        "2027-02-30T10:00Z",
    ],
)
def test_other_text_is_rejected_with_a_remedy(text):
    with pytest.raises(ValueError, match=": use a "):
        parse_time(text, NOW)
