"""A URL selects the store, and an invalid one is rejected immediately."""

from __future__ import annotations

from pathlib import Path

import pytest

from conveyor_control.store.directory import DirectoryStore
from conveyor_control.store.memory import MemoryStore
from conveyor_control.store.urls import open_store


def test_a_directory_has_a_path_or_a_url(tmp_path: Path) -> None:
    for url in (str(tmp_path / "a b"), f"file://{tmp_path}/a%20b"):
        store = open_store(url)
        assert isinstance(store, DirectoryStore)
        assert store.directory == tmp_path / "a b"
    assert isinstance(open_store("memory:"), MemoryStore)


def test_a_directory_may_be_below_the_home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """`~` is expanded, because no shell does that for a settings file."""
    monkeypatch.setenv("HOME", str(tmp_path))
    store = open_store("~/backups")
    assert isinstance(store, DirectoryStore)
    assert store.directory == tmp_path / "backups"


@pytest.mark.asyncio
async def test_a_bucket_is_reached_at_the_endpoint_that_the_url_names(
    s3_endpoint: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The endpoint in the URL takes precedence over the one in the environment."""
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", "http://127.0.0.1:9")
    store = open_store(f"s3://control/some/where?endpoint={s3_endpoint}&region=us-east-1")
    assert await store.create("a/b", b"x")
    assert list(await store.list("")) == ["a/b"]
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", s3_endpoint)
    assert list(await open_store("s3://control/some").list("")) == ["where/a/b"]


def test_an_endpoint_without_credentials_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """A custom endpoint needs explicit credentials, so that no credential provider is queried."""
    monkeypatch.delenv("AWS_SECRET_ACCESS_KEY")
    with pytest.raises(ValueError, match="set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY"):
        open_store("s3://control?endpoint=http://127.0.0.1:9")


@pytest.mark.parametrize(
    ("url", "problem"),
    [
        ("", "is not a valid store URL"),
        ("gs://bucket/x", "use a directory"),
        ("memory", None),
        ("redis://localhost", "use a directory"),
        ("file://host/path", "not a local directory"),
        ("file:", "not a local directory"),
        ("s3://", "s3://BUCKET/PREFIX"),
        ("s3:///prefix", "s3://BUCKET/PREFIX"),
        ("s3://key:secret@bucket", "without credentials"),
        ("s3://bucket?endpont=http://127.0.0.1:9", "not 'endpont'"),
        ("s3://bucket?endpoint=127.0.0.1:9", "is not an http"),
    ],
)
def test_what_is_wrong_is_said(url: str, problem: str | None) -> None:
    if problem is None:
        assert isinstance(open_store(url), DirectoryStore)
        return
    with pytest.raises(ValueError, match=problem) as caught:
        open_store(url)
    assert "secret" not in str(caught.value)
