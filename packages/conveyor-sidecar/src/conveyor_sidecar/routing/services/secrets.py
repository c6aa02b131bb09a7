"""Resolves the secret references in the `config` of local stages.

Only the service sees a secret's value; the engine, the log and the routers see the reference.
`text_config` wraps a `config` that has references in a `SecretConfig`, which reads like the
manifest's text. Only `service_config` reveals the values. `Secrets` loads them when a table arrives
and again every few seconds, so rotated files take effect without a restart.

A failing service may echo its configuration, so `without_secrets` replaces values in its messages
with their references.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from pathlib import Path

from conveyor_config.secret_files import NoSecretError, read_reference
from conveyor_registry.model.secret_references import Reference, may_refer, split
from conveyor_sdk.process.redaction import HIDDEN_LENGTH_MIN, revealing_forms
from conveyor_sidecar.core.table import Table

logger = logging.getLogger(__name__)

StageKey = tuple[str, str]
"""A pipeline and a stage."""
_Found = tuple[str | None, str]
"""A secret's value, or None and the reason why it has none."""

CUT_LENGTH_MIN = 1_024
"""Service messages shorter than this were not truncated."""
FORMER_MAX = 64
"""How many of a stage's previous values are redacted in addition to its current ones."""
STOPPED_MAX = 1_024
"""How many stopped stages keep those values, so that a pause does not end their redaction."""


class SecretMissing(Exception):  # noqa: N818
    """A service cannot be called because a secret, named in the message, has no value."""


class SecretConfig(Mapping[str, str]):
    """A stage's `config` as written, together with the values of its secrets."""

    __slots__ = ("_hidden", "_parts", "_values", "_written", "missing")

    def __init__(self, written: Mapping[str, str]) -> None:
        self._written = dict(written)
        self._parts = {key: split(value) for key, value in written.items()}
        self._values: dict[Reference, str] = {}
        self._hidden: dict[str, Reference] = {}
        self.missing: tuple[Reference, ...] = tuple(self.references)

    def __getitem__(self, key: str) -> str:
        """Return the entry as written, with its references unresolved."""
        return self._written[key]

    def __iter__(self) -> Iterator[str]:
        """Iterate over the keys."""
        return iter(self._written)

    def __len__(self) -> int:
        """Return the number of entries."""
        return len(self._written)

    def __repr__(self) -> str:
        """Show the entries as written, without secret values."""
        return repr(self._written)

    @property
    def references(self) -> dict[Reference, None]:
        """The distinct references, in order."""
        parts = (part for parts in self._parts.values() for part in parts)
        return {part: None for part in parts if isinstance(part, Reference)}

    def fill(self, known: Mapping[Reference, str | None]) -> bool:
        """Set the secrets' values, and return whether any changed."""
        values = {one: value for one in self.references if (value := known.get(one)) is not None}
        if values == self._values:
            return False
        self._values = values
        new = {text: one for one, value in values.items() for text in revealing_forms(value)}
        former = (item for item in self._hidden.items() if item[0] not in new)
        self._hidden = new | dict(islice(former, FORMER_MAX))
        self.missing = tuple(one for one in self.references if one not in values)
        return True

    def follow(self, earlier: SecretConfig) -> None:
        """Inherit the values to redact from an earlier `config` that may still be in use.

        Call this before the first `fill`.
        """
        self._hidden = dict(earlier._hidden)

    def told(self) -> dict[str, str]:
        """Return the `config` with its references resolved.

        Raises:
            SecretMissing: A secret has no value.
        """
        if self.missing:
            raise SecretMissing(waits_for(self.missing))
        return {
            key: "".join(self._values[p] if isinstance(p, Reference) else p for p in parts)
            for key, parts in self._parts.items()
        }

    def hide(self, text: str) -> str:
        """Replace secret values in a text with their references.

        Previous values are replaced too, because a service may still be using one.
        """
        cut = len(text) >= CUT_LENGTH_MIN
        for value, reference in sorted(self._hidden.items(), key=lambda one: -len(one[0])):
            text = text.replace(value, str(reference))
            text = _without_beginning(text, value) if cut else text
        return text


def waits_for(missing: tuple[Reference, ...]) -> str:
    """Describe a stage's missing secrets. `conveyor why` matches the prefix."""
    return f"waits for {', '.join(map(str, missing))}"


def text_config(written: dict[str, str]) -> Mapping[str, str]:
    """Return a stage's `config` for the engine, wrapped only if it has references."""
    return SecretConfig(written) if any(map(may_refer, written.values())) else written


def service_config(config: Mapping[str, str]) -> Mapping[str, str]:
    """Return the `config` to send to a service.

    Raises:
        SecretMissing: A secret in it has no value.
    """
    return config.told() if isinstance(config, SecretConfig) else config


def without_secrets(text: str, config: Mapping[str, str]) -> str:
    """Redact the secrets in `config` from a service's message."""
    return config.hide(text) if isinstance(config, SecretConfig) else text


def _without_beginning(text: str, value: str) -> str:
    """Remove the start of a value from the end of a truncated text."""
    place = max(0, len(text) - len(value))
    while (place := text.find(value[:HIDDEN_LENGTH_MIN], place)) >= 0:
        if value.startswith(text[place:]):
            return f"{text[:place]}…"
        place += 1
    return text


class Secrets:
    """Loads the secrets of the local stages.

    Args:
        folder: The secrets directory, if one is configured.
        changed: Called with the stages whose secrets have changed.
    """

    def __init__(self, folder: Path | None, changed: Callable[[set[StageKey]], None]) -> None:
        self._folder = folder
        self._changed = changed
        self._configs: dict[StageKey, SecretConfig] = {}
        self._stopped: dict[StageKey, SecretConfig] = {}
        self._known: dict[Reference, str | None] = {}
        self._reasons: dict[Reference, str] = {}

    def watch(self, table: Table, sidecar_id: str) -> None:
        """Adopt the stages of a new table, reading only secrets that are not yet known."""
        earlier = self._stopped | self._configs
        self._configs = {
            (pipeline.name, stage.name): stage.config
            for pipeline in table.pipelines.values()
            for stage in pipeline.stages.values()
            if isinstance(stage.config, SecretConfig)
            and any(one.sidecar_id == sidecar_id for one in pipeline.instances_of(stage.name))
        }
        stopped = [item for item in earlier.items() if item[0] not in self._configs]
        self._stopped = dict(stopped[-STOPPED_MAX:])
        wanted = self._wanted()
        self._known = {one: self._known[one] for one in wanted if one in self._known}
        self._reasons = {one: self._reasons[one] for one in self._known}
        self._learn(self._read(one for one in wanted if one not in self._known))
        for place, config in self._configs.items():
            if (before := earlier.get(place, config)) is not config:
                config.follow(before)
            config.fill(self._known)

    async def look_again(self) -> None:
        """Reload all secrets."""
        wanted = self._wanted()
        if not wanted:
            return
        found = await asyncio.to_thread(self._read, wanted)
        # A new table may have arrived in the meantime.
        self._learn({one: value for one, value in found.items() if one in self._known})
        changed = {place for place, config in self._configs.items() if config.fill(self._known)}
        if changed:
            logger.info("secrets changed for %s", ", ".join(map("/".join, sorted(changed))))
            self._changed(changed)

    @property
    def problems(self) -> dict[StageKey, str]:
        """The stages that are waiting for secrets, with a description of each."""
        return {
            place: waits_for(config.missing)
            for place, config in self._configs.items()
            if config.missing
        }

    def _wanted(self) -> list[Reference]:
        return list({one: None for config in self._configs.values() for one in config.references})

    def _learn(self, found: Mapping[Reference, _Found]) -> None:
        """Store the results, and log each new reason for a missing value once."""
        for reference, (value, reason) in found.items():
            if reason and self._reasons.get(reference) != reason:
                logger.warning("%s has no value: %s", reference, reason)
            self._known[reference], self._reasons[reference] = value, reason

    def _read(self, references: Iterable[Reference]) -> dict[Reference, _Found]:
        """Read secrets. This changes no state, so it can run in any thread."""
        found: dict[Reference, _Found] = {}
        for reference in references:
            try:
                found[reference] = self.value(reference), ""
            except NoSecretError as error:
                found[reference] = None, str(error)
        return found

    def value(self, reference: Reference) -> str:
        """Read one secret. Thread-safe.

        Raises:
            NoSecretError: The secret has no value.
        """
        return read_reference(reference, self._folder, "the sidecar")
