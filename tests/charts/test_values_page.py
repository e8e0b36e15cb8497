"""docs/reference/helm-values.md lists every value of both charts, with what its comment says."""

import pytest
from tools.generators import values


def test_values_are_parsed_into_rows_with_their_comments() -> None:
    assert list(
        values.rows("# The image.\nimage:\n  # Its tag.\n  tag: a\n\n# Room.\n# For all.\nroom:\n  cpu: 1\n")
    ) == [
        ("image", None, "The image."),
        ("image.tag", "a", "Its tag."),
        ("room", {"cpu": 1}, "Room. For all."),
    ]


def test_value_without_a_comment_is_an_error() -> None:
    with pytest.raises(ValueError, match=r"image\.tag has no description"):
        values.table("image:\n  tag: a\n")


@pytest.mark.parametrize("text", ["", "<!-- generated: operator -->\n<!-- end -->\n"])
def test_a_page_without_its_marks_is_an_error(text: str) -> None:
    with pytest.raises(ValueError, match="has the markers"):
        values.fill(text)
