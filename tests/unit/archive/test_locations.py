import tempfile

import pytest

from oarlock.archive.scratch import scratch_directory
from oarlock.object_store.interface import StoreError
from oarlock.object_store.urls import open_url

KEYS = {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key", "AWS_ENDPOINT_URL": "http://127.0.0.1:1"}


@pytest.mark.parametrize(
    "url",
    [
        "",
        "s3:/bucket",
        "S3://bucket",
        "gs://bucket",
        "azure://container",
        "DefaultEndpointsProtocol=https;AccountName=company;AccountKey=hunter2",
        "azure:/account/container",
        "azure://account/container?sig=hunter2",
        "s3://id:hunter2@bucket",
        "s3://bucket/../up",
        "s3://bucket?secret=hunter2",
        "s3://bucket?endpoint=host:9000",
    ],
)
def test_a_mistyped_url_is_not_taken_for_a_directory(url):
    with pytest.raises(StoreError) as raised:
        open_url(url, KEYS)
    assert "hunter2" not in str(raised.value)


def test_an_s3_url_needs_credentials():
    assert open_url("s3://bucket/a/b/?checksums=false", KEYS).location == "s3://bucket/a/b"
    with pytest.raises(StoreError, match="AWS_ACCESS_KEY_ID"):
        open_url("s3://bucket?endpoint=http://127.0.0.1:1", {})


def test_only_abandoned_scratch_directories_are_deleted(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with scratch_directory() as used:
        abandoned = used.with_name(f"{used.name}-of-a-killed-process")
        abandoned.mkdir()
        (abandoned / "lock").touch()
        with scratch_directory() as other:
            assert set(tmp_path.iterdir()) == {used, other}
