"""Encoded keys sort like the keys, and decode to their declared type."""

import enum
import itertools
import math
from datetime import UTC, date, datetime
from decimal import Decimal
from fractions import Fraction
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from oarlock.typed.keys import key_codec
from oarlock.typed.keys.key_codec import KeyTooLong, checker, decode, decoder, encode


class Color(enum.Enum):
    RED = "red"


class Access(enum.Flag):
    READ = 1
    WRITE = 2


NUMBERS = st.one_of(
    st.integers(-3, 3),
    st.integers(),
    st.floats(-3, 3),
    st.floats(allow_nan=False),
    st.decimals(-3, 3, places=2),
    st.decimals(-(10**30), 10**30, places=40),
)


@given(st.lists(st.tuples(NUMBERS, st.sampled_from(["", "z"])), min_size=2, max_size=6))
def test_numbers_of_all_types_share_one_order(keys: list[tuple[Any, str]]) -> None:
    def exact(key: tuple[Any, str]) -> tuple[Any, str]:
        return key[0] if abs(key[0]) == math.inf else Fraction(key[0]), key[1]

    assert sorted(keys, key=encode) == sorted(keys, key=exact)
    assert [decode(encode(key)) for key in keys] == keys
    low, high = key_codec.between(b"", keys[0][:1])
    assert [key for key in keys if low <= encode(key) < high] == [key for key in keys if key[0] == keys[0][0]]


def test_equal_numbers_select_the_same_row() -> None:
    assert encode(2) == encode(2.0) == encode(Decimal("2.00")) == b"\x15\x02"
    assert encode(-0.0) == encode(0)
    assert encode(0.5) == encode(Decimal("0.50"))
    assert checker(float)(2)
    assert not checker(float)((1 << 53) + 1)


def test_dates_are_ordered_and_none_is_last() -> None:
    keys = [(date.min,), (date(2024, 1, 31),), (date(2024, 2, 1),), (date.max,), (None,)]
    assert all(encode(one) < encode(other) for one, other in itertools.pairwise(keys))
    assert not checker(date)(datetime.now(UTC))


@pytest.mark.parametrize(
    ("declared", "key"),
    [
        (float, 2.0),
        (float, 5e-324),
        (float, -math.inf),
        (Decimal, Decimal("-0.5")),
        (Decimal, Decimal("0.1")),
        (Color, Color.RED),
        (Access, Access.READ | Access.WRITE),
        (tuple[bool, date, Color | None, None], (True, date.min, Color.RED, None)),
        (tuple[Color | None, ...], (None, Color.RED)),
        (float | str, "1"),
        (float | str, 1.0),
        (int | float, 1),
    ],
)
def test_key_decodes_to_its_declared_type(declared: Any, key: Any) -> None:
    data = encode(key)
    assert checker(declared)(key)
    assert repr(decoder(declared)(data)) == repr(key)
    assert key_codec.end_of(b"table" + data + encode("next"), 5) == 5 + len(data)


def test_invalid_keys_are_rejected() -> None:
    for key in (math.nan, Decimal("sNaN")):
        with pytest.raises(ValueError, match="NaN"):
            encode(key)
    for text in ("1e999999999", "1e-999999999"):
        with pytest.raises(KeyTooLong):
            encode(Decimal(text))
    for declared in (Color | str, enum.Enum("Lists", {"A": [1]}), list):
        with pytest.raises(TypeError, match="key"):
            checker(declared)


def test_old_error_is_available_for_keys_of_new_types() -> None:
    assert key_codec.is_legacy(("a", (1, True)))
    assert not key_codec.is_legacy(("a", (1.5,)))
    expected = "float is no type of a key: use str, bytes, int, UUID, datetime, tuple"
    assert str(key_codec.legacy_error(("a", (1.5, None)))) == expected
