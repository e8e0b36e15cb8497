"""Tests the descriptions in JSON schemas."""

from dataclasses import dataclass

from oarlock.codec import Signature, documented_schemas


def test_a_descriptor_in_place_of_a_docstring_gives_no_description():
    @dataclass
    class Debit:
        amount: int

    def post(self, entry: Debit) -> None: ...

    Debit.__doc__ = property(lambda self: "generated")  # Python 3.15 generates the docstring of a dataclass lazily.
    _, definitions = documented_schemas([Signature("post", post, {})], "{name}")
    assert "description" not in definitions["Debit"]
