"""Lints and type-checks the console's files. `make format-console` fixes their formatting."""

import json
import pathlib
import re

from tools.console.check import HERE, STATIC, check_types, lint

RESTRICTED = {
    r"\b(innerHTML|outerHTML|insertAdjacentHTML|DOMParser|srcdoc)\b": None,
    r"\b(localStorage|sessionStorage|indexedDB|document\.cookie)\b": None,
    r"\b(new EventSource|XMLHttpRequest|WebSocket|sendBeacon)\b": None,
    r"\bfetch\(": "lib/api.js",
    r"\bcreateElement(NS)?\(": "lib/dom.js",
}
"""Patterns that may occur only in the named file, or nowhere."""


def test_the_files_are_formatted_and_pass_the_linter() -> None:
    result = lint()
    assert result.returncode == 0, result.stdout


def test_the_modules_pass_the_type_checker() -> None:
    result = check_types()
    assert result.returncode == 0, result.stdout


def test_the_checks_report_mistakes(tmp_path: pathlib.Path) -> None:
    (tmp_path / "wrong.js").write_text('export const length = "text".size == 1;\n')
    (tmp_path / "tsconfig.json").write_text(json.dumps({"extends": str(HERE / "tsconfig.json"), "include": ["."]}))
    assert "Property 'size' does not exist" in check_types(tmp_path).stdout
    assert "noDoubleEquals" in lint(directory=tmp_path / "wrong.js").stdout


def test_markup_storage_and_requests_are_confined() -> None:
    sources = {path.relative_to(STATIC).as_posix(): path.read_text() for path in STATIC.rglob("*.js")}
    for pattern, allowed in RESTRICTED.items():
        found = {name for name, text in sources.items() if re.search(pattern, text)}
        assert found == ({allowed} if allowed else set()), pattern
