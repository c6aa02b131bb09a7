"""The values of references to secrets in the `config` of stages that run here.

Everybody but the service sees the reference: the engine, the log, the routers. `text_config` makes
a :class:`SecretConfig` of a `config` with references; it looks like what is written, and only
`service_config` tells its values. :class:`Secrets` finds them: when a table comes, and again every
few seconds, so that renewed files are taken up while everything runs.

A service that fails may repeat what it was given: `without_secrets` puts the references back into
what it says.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from pathlib import Path
from urllib.parse import quote, unquote

from conveyor_registry.model.secret_references import Reference, may_refer, split
from conveyor_sidecar.core.table import Table
from conveyor_sidecar.routing.services.secret_files import NoSecretError, read_secret

logger = logging.getLogger(__name__)

Place = tuple[str, str]
"""Pipeline and stage."""
_Found = tuple[str | None, str]
"""The value of a secret; or None, and why it has none."""

HIDDEN_LENGTH_MIN = 4
"""Shorter values are left in texts: they would be found in every other word."""
CUT_LENGTH_MIN = 1_024
"""Shorter texts of services have not been cut off."""
FORMER_MAX = 64
"""So many former values of a stage are known again, beside all that it has."""


class SecretMissing(Exception):  # noqa: N818 - what happened, not what kind of thing it is
    """A service cannot be called, because a secret has no value; the text names the reference."""


class SecretConfig(Mapping[str, str]):
    """The `config` of a stage, as it is written, and what the service is given instead."""

    __slots__ = ("_hidden", "_parts", "_values", "_written", "missing")

    def __init__(self, written: Mapping[str, str]) -> None:
        self._written = dict(written)
        self._parts = {key: split(value) for key, value in written.items()}
        self._values: dict[Reference, str] = {}
        self._hidden: dict[str, Reference] = {}
        self.missing: tuple[Reference, ...] = tuple(self.references)

    def __getitem__(self, key: str) -> str:
        """The text as it is written."""
        return self._written[key]

    def __iter__(self) -> Iterator[str]:
        """The keys."""
        return iter(self._written)

    def __len__(self) -> int:
        """How many texts there are."""
        return len(self._written)

    def __repr__(self) -> str:
        """What is written."""
        return repr(self._written)

    @property
    def references(self) -> dict[Reference, None]:
        """All references, each once."""
        parts = (part for parts in self._parts.values() for part in parts)
        return {part: None for part in parts if isinstance(part, Reference)}

    def fill(self, known: Mapping[Reference, str | None]) -> bool:
        """Take over values; return whether anything has changed."""
        values = {one: value for one in self.references if (value := known.get(one)) is not None}
        if values == self._values:
            return False
        self._values = values
        new = {text: one for one, value in values.items() for text in _as_repeated(value)}
        former = (item for item in self._hidden.items() if item[0] not in new)
        self._hidden = new | dict(islice(former, FORMER_MAX))
        self.missing = tuple(one for one in self.references if one not in values)
        return True

    def follow(self, earlier: SecretConfig) -> None:
        """Take the place of an earlier `config`, whose values the service may still work with.

        To be called before the first `fill`.
        """
        self._hidden = dict(earlier._hidden)

    def told(self) -> dict[str, str]:
        """Return what the service is given.

        Raises:
            SecretMissing: not all values are known.
        """
        if self.missing:
            raise SecretMissing(waits_for(self.missing))
        return {
            key: "".join(self._values[p] if isinstance(p, Reference) else p for p in parts)
            for key, parts in self._parts.items()
        }

    def hide(self, text: str) -> str:
        """Return a text with references in the place of their values.

        Former values count, too: a service that works with one may still fail.
        """
        cut = len(text) >= CUT_LENGTH_MIN
        for value, reference in sorted(self._hidden.items(), key=lambda one: -len(one[0])):
            text = text.replace(value, str(reference))
            text = _without_beginning(text, value) if cut else text
        return text


def waits_for(missing: tuple[Reference, ...]) -> str:
    """What is told of a stage whose secrets are not known; `conveyor why` knows how it begins."""
    return f"waits for {', '.join(map(str, missing))}"


def text_config(written: dict[str, str]) -> Mapping[str, str]:
    """Return the `config` of a stage for the engine; without references it is what is written."""
    return SecretConfig(written) if any(map(may_refer, written.values())) else written


def service_config(config: Mapping[str, str]) -> Mapping[str, str]:
    """Return the `config` that a service is given.

    Raises:
        SecretMissing: a secret in it has no value.
    """
    return config.told() if isinstance(config, SecretConfig) else config


def without_secrets(text: str, config: Mapping[str, str]) -> str:
    """Return what a service said, without the secrets that it was given."""
    return config.hide(text) if isinstance(config, SecretConfig) else text


def _as_repeated(value: str) -> set[str]:
    """A secret as errors repeat it: as it is, with escapes, and as a part of an address."""
    escaped = repr(value)[1:-1], json.dumps(value)[1:-1]
    texts = {value, *escaped, quote(value, safe=""), unquote(value)}
    return {text for text in texts if len(text) >= HIDDEN_LENGTH_MIN}


def _without_beginning(text: str, value: str) -> str:
    """Return a text that was cut off within a value without what is left of that."""
    place = max(0, len(text) - len(value))
    while (place := text.find(value[:HIDDEN_LENGTH_MIN], place)) >= 0:
        if value.startswith(text[place:]):
            return f"{text[:place]}…"
        place += 1
    return text


class Secrets:
    """Knows the secrets of the stages that run here.

    Args:
        folder: The one for secrets, if there is one.
        changed: Told the stages whose secrets are others now.
    """

    def __init__(self, folder: Path | None, changed: Callable[[set[Place]], None]) -> None:
        self._folder = folder
        self._changed = changed
        self._configs: dict[Place, SecretConfig] = {}
        self._known: dict[Reference, str | None] = {}
        self._reasons: dict[Reference, str] = {}

    def watch(self, table: Table, sidecar_id: str) -> None:
        """Take over the stages of a new table. Only secrets that are new here are read."""
        earlier, self._configs = (
            self._configs,
            {
                (pipeline.name, stage.name): stage.config
                for pipeline in table.pipelines.values()
                for stage in pipeline.stages.values()
                if isinstance(stage.config, SecretConfig)
                and any(one.sidecar_id == sidecar_id for one in pipeline.instances_of(stage.name))
            },
        )
        wanted = self._wanted()
        self._known = {one: self._known[one] for one in wanted if one in self._known}
        self._reasons = {one: self._reasons[one] for one in self._known}
        self._learn(self._read(one for one in wanted if one not in self._known))
        for place, config in self._configs.items():
            if (before := earlier.get(place, config)) is not config:
                config.follow(before)
            config.fill(self._known)

    async def look_again(self) -> None:
        """Read all secrets again."""
        wanted = self._wanted()
        if not wanted:
            return
        found = await asyncio.to_thread(self._read, wanted)
        # Another table may have come meanwhile.
        self._learn({one: value for one, value in found.items() if one in self._known})
        changed = {place for place, config in self._configs.items() if config.fill(self._known)}
        if changed:
            logger.info("secrets are others now: %s", ", ".join(map("/".join, sorted(changed))))
            self._changed(changed)

    @property
    def problems(self) -> dict[Place, str]:
        """The stages that wait for a secret, and for which."""
        return {
            place: waits_for(config.missing)
            for place, config in self._configs.items()
            if config.missing
        }

    def _wanted(self) -> list[Reference]:
        return list({one: None for config in self._configs.values() for one in config.references})

    def _learn(self, found: Mapping[Reference, _Found]) -> None:
        """Remember secrets; the log is told once why one has no value."""
        for reference, (value, reason) in found.items():
            if reason and self._reasons.get(reference) != reason:
                logger.warning("%s has no value: %s", reference, reason)
            self._known[reference], self._reasons[reference] = value, reason

    def _read(self, references: Iterable[Reference]) -> dict[Reference, _Found]:
        """Look for secrets. Nothing is changed here, so it may run in any thread."""
        found: dict[Reference, _Found] = {}
        for reference in references:
            try:
                found[reference] = self.value(reference), ""
            except NoSecretError as error:
                found[reference] = None, str(error)
        return found

    def value(self, reference: Reference) -> str:
        """Read a secret now, in any thread.

        Raises:
            NoSecretError: It has no value.
        """
        if reference.kind == "file":
            if self._folder is None:
                raise NoSecretError("CONVEYOR_SECRETS_DIR is not set")
            return read_secret(self._folder, reference.name)
        value = os.environ.get(reference.name)
        if value is None:
            raise NoSecretError("the sidecar has no such variable")
        try:
            value.encode()
        except UnicodeEncodeError:
            raise NoSecretError("the variable is not UTF-8") from None
        return value
