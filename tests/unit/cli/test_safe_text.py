"""Output formats keep user data intact, and messages lose their secrets."""

import json
import re
import shlex

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from tests.unit.cli.support import bytes_of_field

from oarlock.cli.connections import split_endpoints
from oarlock.cli.output import USAGE, CommandError
from oarlock.cli.redaction import redacted, redacted_usage
from oarlock.cli.safe_text import json_text, number, table, text_field, words
from oarlock.cluster.token import generate_client_token

TEXTS = st.lists(st.sampled_from([*"\\ntx41 '\"\n\t\x1b\x85\u2028é", "base64:", "[b]"])).map("".join) | st.text()


@pytest.mark.slow
@given(TEXTS.map(str.encode) | st.binary())
@example(b"a\\nb")
@example(b"\\\n")
@example(b"base64:/w==")
def test_text_field_is_printable_and_reversible(data: bytes) -> None:
    field = text_field(data)
    assert field.isprintable()
    assert bytes_of_field(field) == data


@pytest.mark.parametrize("text", ["[bold]a[/]", ":lock:", "C:\\dir\\", '{"a": "\\"b\\""}', "grün ключ"])
def test_unambiguous_text_is_printed_unchanged(text: str) -> None:
    assert text_field(text.encode()) == text


@given(TEXTS)
def test_json_keeps_its_meaning_without_control_characters(text: str) -> None:
    shown = json_text(json.dumps([text, 2**63 - 1], ensure_ascii=False).encode())
    assert json.loads(shown) == [text, 2**63 - 1]
    assert len(shown.splitlines()) == 1
    assert not re.search("[\x00-\x1f\x7f-\x9f]", shown)


@given(st.floats(allow_nan=False, allow_infinity=False))
@example(1234567.0)
def test_number_keeps_every_digit(value: float) -> None:
    assert float(number(value)) == value


def test_names_with_spaces_are_quoted() -> None:
    assert shlex.split(words(["a b", "", "c", "''"])) == ["a b", "", "c", "''"]


def test_table_does_not_wrap_truncate_or_interpret_markup() -> None:
    long = "x y" * 2000
    assert table([("A", "B"), ("鍵", long), ("[/b]", ":lock:\n")]).split("\n") == [
        "A     B",
        f"鍵    {long}",
        "[/b]  :lock:\\n",
    ]


def test_tokens_and_passwords_are_redacted_from_messages() -> None:
    token = generate_client_token("web")
    assert redacted(f"there is no token '{token}'") == "there is no token 'web.***'"
    assert redacted("http://ann:p@ss@host:1/a cannot be reached") == "http://***@host:1/a cannot be reached"
    assert redacted_usage("extra argument (0123456789abcdef0123456789abcdef)") == "extra argument (***)"


@pytest.mark.parametrize("text", ["m1-0123456789abcdef", f"backup.{'a1' * 32}", "http://host/a@b", "ann@example.org"])
def test_messages_keep_names_and_digests(text: str) -> None:
    assert redacted(text) == text


@pytest.mark.parametrize(
    "url",
    [
        "ann:hunter2@host:2379",
        "http://ann:hunter2/x@host",
        "http://ann:hunter2#@host",
        "http://ann:hunter2,hunter2@host",
        "http://host?token=hunter2",
        "http://host/#",
        "http://host:67915",
        "http://a..b",
        "http://xn--",
        "http://caf\udce9",
        "http://host/caf\udce9",
        "\ufeffhttp://host",
    ],
)
def test_unusable_url_is_rejected_without_its_password(url: str) -> None:
    with pytest.raises(CommandError, match="is not a valid member URL") as error:
        split_endpoints([url])
    assert error.value.code == USAGE
    assert "hunter2" not in str(error.value)
