"""Tests the files that `oarlock cluster certificates` writes."""

import datetime
import json
import shutil
import stat
import subprocess
from pathlib import Path

import pytest
from cryptography import x509
from tests.unit.cli.support import run

from oarlock.cli.output import FAILED, USAGE
from oarlock.cluster.token import check_new_token
from oarlock.tls import parse_certificates
from oarlock.tls.ca import KeyPair, is_signed_by_any, key_matches, new_ca

SHARED = ("ca.key", "ca.pem", "token")


def certificates(directory: Path, *arguments: str) -> tuple[int, str]:
    result = run("cluster", "certificates", str(directory), *arguments)
    return result.exit_code, result.stderr


def contents(directory: Path) -> dict[str, bytes]:
    return {str(path.relative_to(directory)): path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def names_in(directory: Path) -> list[str]:
    """Returns the names in a host's certificate, after checking it against the host's key and CA."""
    files = contents(directory)
    assert sorted(files) == ["ca.pem", "member.key", "member.pem", "token"]
    assert key_matches(KeyPair(files["member.pem"], files["member.key"]))
    assert is_signed_by_any(files["member.pem"], files["ca.pem"])
    (certificate,) = parse_certificates(files["member.pem"])
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    return [str(name.value) for name in names]


def test_each_host_gets_its_own_private_files(tmp_path: Path) -> None:
    directory = tmp_path / "new" / "secrets"
    result = run("cluster", "certificates", str(directory), "10.0.0.1", "m2.example", "::1", "--also", "all.example")
    for host, path in json.loads(result.stdout)["directories"].items():
        assert names_in(Path(path)) == [host, "all.example"]
        assert Path(path, "token").read_bytes() == (directory / "token").read_bytes()
    assert sorted(path.name for path in directory.iterdir()) == sorted([*SHARED, "10.0.0.1", "m2.example", "::1"])
    modes = {(path.is_dir(), stat.S_IMODE(path.stat().st_mode)) for path in (directory, *directory.rglob("*"))}
    assert modes == {(True, 0o700), (False, 0o600)}
    check_new_token((directory / "token").read_text())


def test_later_run_renews_and_adds_hosts_with_the_same_ca_and_token(tmp_path: Path) -> None:
    (tmp_path / "token").write_bytes(b"\xef\xbb\xbfold\r\n")
    assert certificates(tmp_path, "m1", "m2")[0] == 0
    before = contents(tmp_path)
    assert (before["token"], before["m1/token"]) == (b"\xef\xbb\xbfold\r\n", b"old\n")
    assert certificates(tmp_path, "m2", "m3")[0] == 0
    after = contents(tmp_path)
    assert sorted(name for name in before if after[name] != before[name]) == ["m2/member.key", "m2/member.pem"]
    assert (names_in(tmp_path / "m3"), after["m3/ca.pem"]) == (["m3"], before["ca.pem"])


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("openssl"), reason="needs the openssl command")
def test_ca_from_openssl_issues_certificates_and_its_key_never_reaches_a_host(tmp_path: Path) -> None:
    create = "req -x509 -newkey rsa:2048 -nodes -days 30 -subj /CN=oarlock-ca -addext keyUsage=critical,keyCertSign"
    subprocess.run(["openssl", *create.split(), "-keyout", "ca.key", "-out", "ca.pem"], cwd=tmp_path, check=True)
    (tmp_path / "ca.pem").write_bytes((tmp_path / "ca.pem").read_bytes() + (tmp_path / "ca.key").read_bytes())
    code, notes = certificates(tmp_path, "m1")
    assert (code, "so replace it before then" in notes) == (0, True), notes
    assert b"PRIVATE KEY" not in (tmp_path / "m1/ca.pem").read_bytes()
    subprocess.run(["openssl", "verify", "-CAfile", "ca.pem", "member.pem"], cwd=tmp_path / "m1", check=True)


@pytest.mark.parametrize(
    "host", ["10.0.0.1:2380", "https://m1", "m1,m2", "../m1", "..", "", "0.0.0.0", "10.0.0.256", "*.example", "grün"]
)
def test_invalid_host_is_rejected_before_any_file_is_written(tmp_path: Path, host: str) -> None:
    for arguments in (("m1", host), ("m1", "--also", host)):
        code, error = certificates(tmp_path, *arguments)
        assert (code, "is not the IP address or DNS name" in error) == (USAGE, True), error
    assert certificates(tmp_path)[0] == USAGE
    assert list(tmp_path.iterdir()) == []


NOW = datetime.datetime.now(datetime.UTC)
CA, OTHER, EXPIRED = new_ca("a", NOW, 900), new_ca("b", NOW, 900), new_ca("c", NOW - datetime.timedelta(days=9), 1)


@pytest.mark.parametrize(
    ("files", "message"),
    [
        ({"ca.pem": CA.certificate}, "ca.key is missing"),
        ({"ca.key": CA.key}, "ca.pem is missing"),
        ({"ca.pem": CA.certificate, "ca.key": OTHER.key}, "key of the first certificate"),
        ({"ca.pem": b"", "ca.key": CA.key}, "does not contain a PEM certificate"),
        ({"ca.pem": EXPIRED.certificate, "ca.key": EXPIRED.key}, "expired on"),
        ({"ca.pem": CA.certificate, "ca.key": CA.key, "token": b"\n"}, "the token is empty"),
        ({"ca.pem": CA.certificate, "ca.key": CA.key, "token": b"a", "m1": b""}, "m1 cannot be written"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_unusable_file_is_named_and_never_overwritten(tmp_path: Path, files: dict[str, bytes], message: str) -> None:
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    code, error = certificates(tmp_path, "m1")
    assert (code, message in error, contents(tmp_path)) == (FAILED, True, files), error
