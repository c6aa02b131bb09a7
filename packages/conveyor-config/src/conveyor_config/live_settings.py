"""Live settings: the settings that can change while a process is running.

A field is marked `Live` if the code that uses it rereads it or subscribes to changes. There are two
ways to change a live setting:

- Edit the settings file, which is polled every second. Changes to other settings take effect at the
  next start, and a warning is logged. An invalid file is ignored.
- Run `conveyor set`. This override takes precedence over all other sources, for a given duration or
  until the process exits. It is not persisted.

Use these objects from one event loop. Only the file is read in a thread.
"""

from __future__ import annotations

import asyncio
import logging
import os
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, replace
from operator import attrgetter
from pathlib import Path
from typing import Any, Generic, NamedTuple, TypeVar, cast

from pydantic import ValidationError

from conveyor_config.errors import ConfigError, Located, SettingsRefused
from conveyor_config.load import load_with_places, section_of
from conveyor_config.settings import Live, ProcessSettings, Section
from conveyor_registry.model import Problem, nearest
from conveyor_registry.model.problem import Path as DataPath
from conveyor_registry.model.validation_problems import problems_of

S = TypeVar("S", bound=ProcessSettings)

LOOK_S = 1.0
"""Seconds between checks of the settings file and of expired overrides."""
BY_COMMAND = "conveyor set"

logger = logging.getLogger(__name__)


class LiveKey(NamedTuple):
    """The section and field name of a live setting."""

    section: str
    field: str

    def __str__(self) -> str:
        """Return the dotted name, such as `log.level`."""
        return f"{self.section}.{self.field}"


@dataclass(frozen=True, slots=True)
class LiveSetting:
    """The current state of a live setting.

    Attributes:
        key: The dotted name, such as `log.level`.
        value: The current value, formatted as in a settings file.
        source: The file and line, variable, flag or command that set the value. Empty for the
            default.
        left_s: Seconds until the override expires, or None if the value does not expire.
        allowed: A description of the allowed values.
        description: What the setting does.
    """

    key: str
    value: str
    source: str
    left_s: float | None
    allowed: str
    description: str


@dataclass(frozen=True, slots=True)
class _Override:
    value: Any
    by: str
    until_s: float | None
    lasting: _Override | None = None
    """The override to restore on expiry, or None to restore the loaded value."""


def live_keys(model: type[ProcessSettings]) -> dict[str, LiveKey]:
    """Return the fields of a settings model that are marked `Live`, by dotted name."""
    found = {}
    for name, field in model.model_fields.items():
        section = section_of(field)
        for inner, one in ({} if section is None else section.model_fields).items():
            if any(isinstance(mark, Live) for mark in one.metadata):
                key = LiveKey(name, inner)
                found[str(key)] = key
    return found


class LiveSettings(Generic[S]):
    """The current settings of a running process, including overrides.

    Args:
        settings: The settings at startup.
        places: The source of each value.
        reread: Reloads the settings. None disables reloading.
        file: The file that `reread` reads, in addition to the environment and flags.
        now: A monotonic clock, in seconds.

    Attributes:
        present: The current settings. Each change replaces the object.
    """

    refusals = SettingsRefused
    """The exception type that `change` raises."""

    def __init__(
        self,
        settings: S,
        places: Mapping[DataPath, str] | None = None,
        reread: Callable[[], tuple[S, Mapping[DataPath, str]]] | None = None,
        file: Path | None = None,
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        self.present: S = settings
        self._read: S = settings
        self._places = dict(places or {})
        self._reread = reread
        self._file = file
        self._now = now
        self._keys = live_keys(type(settings))
        self._overrides: dict[LiveKey, _Override] = {}
        self._listeners: list[Callable[[S], None]] = []
        self._stamp = self._look()
        self._asked = asyncio.Event()

    @classmethod
    def load(
        cls,
        model: type[S],
        *,
        file: Path | None = None,
        flags: Mapping[str, Any] | None = None,
        notify: Callable[[str], None] = logger.info,
    ) -> LiveSettings[S]:
        """Load this process's settings. Raises the same errors as `load_settings`."""
        environ = dict(os.environ)

        def read(notify: Callable[[str], None]) -> tuple[S, Mapping[DataPath, str]]:
            return load_with_places(model, file=file, environ=environ, flags=flags, notify=notify)

        def reread() -> tuple[S, Mapping[DataPath, str]]:
            return read(logger.debug)

        return cls(*read(notify), reread, file or model.default_file)

    def on_change(self, listener: Callable[[S], None]) -> None:
        """Call `listener` with the settings now and after each change."""
        self._listeners.append(listener)
        listener(self.present)

    # Overrides from `conveyor set`

    def listed(self) -> Iterator[LiveSetting]:
        """Yield the current state of each live setting."""
        from conveyor_config.schema import live_words  # noqa: PLC0415 - rarely needed

        words = live_words(type(self.present))
        for name, key in self._keys.items():
            override = self._overrides.get(key)
            source = self._places.get(tuple(key), "")
            left_s = None
            if override is not None:
                source = _named(override.by)
                if override.until_s is not None:
                    left_s = max(0.0, override.until_s - self._now())
            yield LiveSetting(name, _text(self.present, key), source, left_s, *words[name])

    def change(self, values: Mapping[str, str], for_s: float | None = None, by: str = "") -> None:
        """Override settings atomically: either all values are applied or none is.

        Args:
            values: The new values as strings, by dotted name. An empty string removes the override.
            for_s: Seconds until the overrides expire. With None they last until the process exits.
            by: The name of the caller, for the log and for `listed`.

        Raises:
            SettingsRefused: A key is not a live setting, or a value is invalid.
        """
        problems: list[Located] = []
        wanted: dict[LiveKey, _Override | None] = {}
        until_s = None if for_s is None else self._now() + for_s
        for name, text in values.items():
            key = self._keys.get(name)
            if key is None:
                problems.append(Located(name, self._unknown(name)))
            elif not text:
                wanted[key] = None
            else:
                try:
                    wanted[key] = _Override(self._parsed(key, text), by, until_s)
                except ValidationError as error:
                    refused = self._refused(key, text, error)
                    problems += [Located(f"{name}={text}", problem) for problem in refused]
        if problems:
            raise SettingsRefused(problems)
        for key, override in wanted.items():
            former = self._overrides.pop(key, None)
            if former is None or until_s is None:
                lasting = None
            else:
                lasting = former if former.until_s is None else former.lasting
            if override is not None:
                self._overrides[key] = replace(override, lasting=lasting)
        self._settle(_named(by))

    def _unknown(self, name: str) -> Problem:
        if name in _names(type(self.present)):
            return Problem.error(
                (),
                "cannot be changed at run time; change it in the process's configuration and "
                "restart",
            )
        close = nearest(name, self._keys)
        known = "" if close else f"; live settings: {', '.join(self._keys)}"
        return Problem.error((), f"unknown live setting{known}", close)

    def _parsed(self, key: LiveKey, text: str) -> Any:
        section = type(getattr(self.present, key.section))
        return getattr(section.model_validate({key.field: text}), key.field)

    def _refused(self, key: LiveKey, text: str, error: ValidationError) -> Iterator[Problem]:
        from conveyor_config.schema import live_words  # noqa: PLC0415 - rarely needed

        allowed, _ = live_words(type(self.present))[str(key)]
        section = type(getattr(self.present, key.section))
        for problem in problems_of(error, section, {key.field: text}):
            message = problem.message.partition("; ")[0]
            if "is not one of" not in message:
                message += f"; allowed values: {allowed}"
            yield Problem.error((), message, problem.nearest)

    # Reloading the settings file

    def look_soon(self) -> None:
        """Trigger an immediate reload, even if the file has not changed."""
        self._asked.set()

    @asynccontextmanager
    async def followed(self) -> AsyncIterator[None]:
        """Run `follow` in a background task for the duration of the context."""
        following = asyncio.create_task(self.follow(), name="settings")
        try:
            yield
        finally:
            following.cancel()

    async def follow(self) -> None:
        """Apply changes to the file and expire overrides, until cancelled.

        A modified file is read only at the following poll, because it may still be being written.
        """
        seen = self._stamp
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(LOOK_S):
                    await self._asked.wait()
            asked = self._asked.is_set()
            self._asked.clear()
            stamp = None if self._file is None else await asyncio.to_thread(self._look)
            is_whole, seen = stamp == seen, stamp
            try:
                self._put_back()
                if asked or (is_whole and stamp != self._stamp):
                    self._stamp = stamp
                    await self._take_over()
            except Exception:  # One failed reload must not stop later reloads.
                logger.exception("cannot apply the changed settings")

    def _look(self) -> tuple[int, int, int] | None:
        """Return a fingerprint that changes with the file, or None if there is no file."""
        if self._file is None:
            return None
        try:
            found = self._file.expanduser().stat()
        except OSError:
            return None
        return found.st_ino, found.st_size, found.st_mtime_ns

    async def _take_over(self) -> None:
        if self._reread is None:
            return
        try:
            read, places = await asyncio.to_thread(self._reread)
        except ConfigError as error:
            logger.error("ignoring invalid settings and keeping the current ones: %s", error)
            return
        later = [name for name in _differing(self._read, read) if name not in self._keys]
        self._read, self._places = read, dict(places)
        if not self._settle(str(self._file)) and not later:
            logger.info("reloaded the settings: nothing has changed")
        if later:
            logger.warning("changed settings that require a restart: %s", ", ".join(later))

    def _put_back(self) -> None:
        now_s = self._now()
        over = [
            key
            for key, one in self._overrides.items()
            if one.until_s is not None and one.until_s <= now_s
        ]
        for key in over:
            lasting = self._overrides.pop(key).lasting
            if lasting is not None:
                self._overrides[key] = lasting
        if over:
            self._settle("override expired")

    def _settle(self, why: str) -> bool:
        """Apply the effective values and return whether any of them changed."""
        update: dict[str, dict[str, Any]] = {}
        for key in self._keys.values():
            override = self._overrides.get(key)
            value = getattr(getattr(self._read, key.section), key.field)
            value = value if override is None else override.value
            if value != getattr(getattr(self.present, key.section), key.field):
                update.setdefault(key.section, {})[key.field] = value
        if not update:
            return False
        sections = {
            name: cast(Section, getattr(self.present, name)).model_copy(update=fields)
            for name, fields in update.items()
        }
        before, self.present = self.present, self.present.model_copy(update=sections)
        changed = [
            LiveKey(section, field) for section, fields in update.items() for field in fields
        ]
        told = [f"{key} is {_text(self.present, key)}, was {_text(before, key)}" for key in changed]
        logger.warning("changed settings (%s): %s", why, "; ".join(told))
        for listener in self._listeners:
            listener(self.present)
        return True


def _text(settings: ProcessSettings, key: LiveKey) -> str:
    """Format a value as it is written in a settings file."""
    from conveyor_config.schema import written  # noqa: PLC0415 - rarely needed

    section = getattr(settings, key.section)
    value = written(type(section).model_fields[key.field], getattr(section, key.field))
    return f"{value:g}" if isinstance(value, float) else str(value)


def _named(by: str) -> str:
    """Return the source label of an override."""
    return f"{BY_COMMAND}, by {by}" if by else BY_COMMAND


def _names(model: type[ProcessSettings]) -> Iterator[str]:
    """Yield the dotted names of all settings."""
    for name, field in model.model_fields.items():
        section = section_of(field)
        if section is None:
            yield name
        else:
            yield from (f"{name}.{inner}" for inner in section.model_fields)


def _differing(before: ProcessSettings, after: ProcessSettings) -> Iterator[str]:
    """Yield the names of the settings that differ."""
    for name in _names(type(before)):
        find = attrgetter(name)
        if find(before) != find(after):
            yield name
