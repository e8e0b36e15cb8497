"""docs/reference/custom-resources.md: tables from the models, and a part by hand that they leave alone."""

from pathlib import Path

import pytest
from tools.generators import reference

from oarlock_operator import crd

PAGE = Path(__file__).resolve().parents[2] / "docs/reference/custom-resources.md"
SCHEMA = crd.build_cluster_definition()["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]


def test_reference_page_matches_the_models() -> None:
    assert reference.fill(PAGE.read_text()) == PAGE.read_text()


@pytest.mark.parametrize("part", ["spec", "status"])
def test_every_field_is_listed_and_has_a_description(part: str) -> None:
    text = PAGE.read_text()
    for path, field in reference.fields(part, SCHEMA[part]):
        assert f"| `{path}` |" in text
        assert field.get("description"), f"{path} has no description"


def test_stale_table_is_regenerated_and_handwritten_text_is_kept() -> None:
    text = PAGE.read_text()
    row = next(line for line in text.splitlines() if line.startswith("| `spec.replicas` |"))
    stale = "A word by hand.\n" + text.replace(row, "| `spec.gone` | string | | Gone. |")
    assert reference.fill(stale) == "A word by hand.\n" + text


def test_missing_or_unknown_marker_is_an_error() -> None:
    with pytest.raises(ValueError, match="has the markers"):
        reference.fill(PAGE.read_text().replace("<!-- generated: status -->", ""))
    with pytest.raises(ValueError, match="nothing"):
        reference.fill(PAGE.read_text() + "<!-- generated: nothing -->\n<!-- end -->\n")
