"""Resolving the secret references in a `config`, and redacting their values."""

from __future__ import annotations

import asyncio
import json
import os
from collections.abc import Callable
from pathlib import Path
from urllib.parse import quote

import pytest

from conveyor_registry.model.secret_references import Reference
from conveyor_sidecar.core.table import Instance, Pipeline, Stage, StageKind, Table
from conveyor_sidecar.routing.services.secrets import (
    SecretConfig,
    SecretMissing,
    Secrets,
    service_config,
    text_config,
    without_secrets,
)

PASSWORD, KEY = Reference("env", "PASSWORD"), Reference("file", "key")


def watched(secrets: Secrets, term: int = 1, **written: str) -> SecretConfig:
    """Have a table with a stage that is configured so; return what its service calls get."""
    config = text_config(written)
    assert isinstance(config, SecretConfig)
    stage = Stage("store", StageKind.SINK, config=config)
    instance = Instance("store", 0, term, "me", "me:1", "me/store")
    pipeline = Pipeline("p", 1, {"store": stage}, (), (instance,))
    secrets.watch(Table(term, {"p": pipeline}), "me")
    return config


def known(**values: str) -> SecretConfig:
    config = SecretConfig({"url": f"pg://{PASSWORD}@db/{KEY}"})
    config.fill({PASSWORD: values["password"], KEY: values["key"]})
    return config


def test_what_a_service_says_has_references_again() -> None:
    """Secrets are redacted longest first, and very short ones are not redacted."""
    config = known(password="hunter", key="hunter-2")
    assert config.told() == {"url": "pg://hunter@db/hunter-2"}
    assert config.hide("hunter-2 and hunter") == f"{KEY} and {PASSWORD}"
    assert known(password="abc", key="key-1").hide("abc key-1") == f"abc {KEY}"


@pytest.mark.parametrize("said", [repr, json.dumps, lambda value: quote(value, safe="")])
def test_a_secret_is_known_as_errors_write_it(said: Callable[[str], str]) -> None:
    """A secret is redacted in its escaped and URL-encoded forms."""
    value = "-----BEGIN KEY-----\n/a+'ä\n-----END KEY-----"
    hidden = known(password=value, key="key-1").hide(f"no key: {said(value)}")
    assert "BEGIN" not in hidden
    assert str(PASSWORD) in hidden


def test_a_secret_that_is_written_for_an_address_is_known_without_that() -> None:
    """A URL-encoded secret is also redacted when decoded, as drivers print it in errors."""
    config = known(password="p%40ss%2Fword", key="key-1")
    assert config.hide("p@ss/word is wrong") == f"{PASSWORD} is wrong"


def test_a_former_secret_is_known_again() -> None:
    """A previous secret is still redacted, because a service may still be using it."""
    config = known(password="first-one", key="key-1")
    assert config.fill({PASSWORD: "second-one", KEY: "key-1"})
    assert config.hide("not first-one but second-one") == f"not {PASSWORD} but {PASSWORD}"


def test_a_secret_that_was_cut_off_is_hidden_though_the_text_got_shorter() -> None:
    """A secret is redacted even if the 1,024-character limit on messages cut it off."""
    config = known(password="p" * 500 + "-end", key="key-1")
    said = f"{'p' * 500}-end is refused; {'x' * 40} {'p' * 500}-end"[:1_024]
    assert "ppp" not in config.hide(said)


def test_nobody_sees_values_by_looking() -> None:
    """Printing a config shows no secret, and a config without references is not wrapped."""
    config = known(password="hunter-2", key="key-1")
    assert "hunter" not in f"{config} {config!r} {dict(config)}"
    plain = {"a": "${b}"}
    assert text_config(plain) is plain


def test_a_stage_with_many_secrets_hides_all_of_them(tmp_path: Path) -> None:
    """The limit on remembered secrets applies only to previous values."""
    names = [f"key-{number}" for number in range(100)]
    for name in names:
        (tmp_path / name).write_text(f"value of {name};")
    config = watched(
        Secrets(tmp_path, lambda _: None), **{name: f"${{file:{name}}}" for name in names}
    )
    said = " ".join(service_config(config).values())
    assert "value" not in without_secrets(said, config)


@pytest.mark.asyncio
async def test_a_former_secret_outlives_the_table(tmp_path: Path) -> None:
    """A previous secret is still redacted after a table change, which a service may not notice."""
    secrets, key = Secrets(tmp_path, lambda _: None), tmp_path / "key"
    key.write_text("first-one")
    watched(secrets, key="${file:key}")
    key.write_text("second-one")
    await secrets.look_again()
    config = watched(secrets, term=2, key="${file:key}")
    assert service_config(config) == {"key": "second-one"}
    assert without_secrets("not first-one but second-one", config) == f"not {KEY} but {KEY}"


@pytest.mark.asyncio
async def test_a_table_that_comes_while_secrets_are_read_keeps_its_own(tmp_path: Path) -> None:
    """A refresh that overlaps a table change does not affect the new table's secrets."""
    changed: list[set[tuple[str, str]]] = []
    secrets = Secrets(tmp_path, changed.append)
    (tmp_path / "key").write_text("one")
    (tmp_path / "other").write_text("two")
    watched(secrets, key="${file:key}")
    looking = asyncio.create_task(secrets.look_again())
    await asyncio.sleep(0)
    config = watched(secrets, term=2, key="${file:other}")
    await looking
    assert service_config(config) == {"key": "two"}
    assert not changed
    assert not secrets.problems


@pytest.mark.parametrize("value", [b"\xff", b"\xff\xef\xbc\x81"])
def test_a_variable_that_no_message_can_carry_is_none(
    monkeypatch: pytest.MonkeyPatch, value: bytes
) -> None:
    """A variable that is not UTF-8 makes its stage wait, instead of crashing the sidecar."""
    monkeypatch.setitem(os.environb, b"PASSWORD", value)
    config = watched(Secrets(None, lambda _: None), password="${env:PASSWORD}")
    with pytest.raises(SecretMissing, match=r"waits for \$\{env:PASSWORD\}"):
        service_config(config)


def test_a_urls_password_and_one_line_of_a_key_are_redacted_on_their_own():
    config = SecretConfig({"url": "${env:URL}", "key": "${env:KEY}"})
    url, key = config.references
    config.fill({url: "postgres://app:hunter2@db/shop", key: "first-line\nsecond-line"})
    assert config.hide("hunter2 and second-line") == "${env:URL} and ${env:KEY}"


def test_a_rotated_secret_is_still_redacted_after_a_pause(monkeypatch):
    secrets = Secrets(None, lambda _: None)
    monkeypatch.setenv("PASSWORD", "old-password")
    watched(secrets, password=str(PASSWORD))
    secrets.watch(Table(2), "me")
    monkeypatch.setenv("PASSWORD", "new-password")
    assert watched(secrets, 3, password=str(PASSWORD)).hide("old-password") == str(PASSWORD)
