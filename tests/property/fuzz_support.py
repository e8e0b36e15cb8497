"""Mutates valid input for the tests that fuzz parsers."""

from hypothesis import strategies as st

bends = st.lists(
    st.one_of(
        st.tuples(st.just("flip"), st.integers(0, 10_000), st.integers(0, 7)),
        st.tuples(st.just("cut"), st.integers(0, 10_000), st.just(0)),
        st.tuples(st.just("put"), st.integers(0, 10_000), st.integers(0, 255)),
        st.tuples(st.just("join"), st.integers(0, 10_000), st.just(0)),
        st.tuples(st.just("grow"), st.integers(0, 10_000), st.integers(0, 255)),
    ),
    max_size=6,
)


def mutated(data: bytes, how: list[tuple[str, int, int]]) -> bytes:
    made = bytearray(data)
    for kind, at, with_ in how:
        offset = at % len(made) if made else 0
        if kind == "flip" and made:
            made[offset] ^= 1 << with_
        elif kind == "cut":
            del made[offset:]
        elif kind == "put" and made:
            made[offset] = with_
        elif kind == "join":
            made += data[offset:]
        elif kind == "grow":
            made[offset:offset] = bytes([with_]) * (at % 300)
    return bytes(made)
