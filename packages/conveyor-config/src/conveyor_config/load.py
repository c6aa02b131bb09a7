"""Load settings from a file, the environment and flags, in increasing precedence.

The loader records the source of each value, merges the sources and validates the result once. It
therefore reports all errors together, each with its file and line, variable or flag. Unknown keys
are rejected, because a silently ignored setting is otherwise discovered in production.

An unknown environment variable with a section (`CONVEYOR_CLUSTER__…`) is always rejected. An
unknown variable without a section is rejected only if it resembles a known one, because other
programs use the same prefix. The service discovery variables of Kubernetes are always ignored: a
Service named `conveyor-router` defines `CONVEYOR_ROUTER_SERVICE_HOST`, and a Service named
`metrics` defines `METRICS_PORT=tcp://…`.
"""

import logging
import os
import re
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from typing import Any, TypeVar

from pydantic import ValidationError
from pydantic.fields import FieldInfo

from conveyor_config.errors import FileUnreadable, Located, SettingsRefused, YamlRefused
from conveyor_config.settings import ProcessSettings, RouterSettings, Section, SidecarSettings
from conveyor_config.yaml import BYTES_MAX, YamlDocument, read_yaml
from conveyor_raft.config import with_home
from conveyor_registry.model import Problem, nearest
from conveyor_registry.model.problem import Path as DataPath
from conveyor_registry.model.validation_problems import problems_of

S = TypeVar("S", bound=ProcessSettings)

PREFIX = "CONVEYOR_"
_ANNOUNCEMENT = re.compile(
    r".+_(SERVICE_HOST|SERVICE_PORT(_.+)?|PORT_[0-9]+_(TCP|UDP|SCTP)(_.+)?)=.*"
    r"|.+_PORT=(tcp|udp|sctp)://.*",
    re.DOTALL,
)
_OF_OTHERS = frozenset(
    {
        "CONVEYOR_CORE_DUMPS",
        "CONVEYOR_ENDPOINT",
        "CONVEYOR_IDENTITY",
        "CONVEYOR_NATIVE",
        "CONVEYOR_PROCESSES",
        "CONVEYOR_RAFT_ENDPOINT",
    }
)

logger = logging.getLogger(__name__)


def load_settings(
    model: type[S],
    *,
    file: Path | str | None = None,
    environ: Mapping[str, str] | None = None,
    flags: Mapping[str, Any] | None = None,
    notify: Callable[[str], None] = logger.info,
) -> S:
    """Load and validate the settings of a router or sidecar.

    Flags override environment variables, which override the file.

    Args:
        model: `RouterSettings` or `SidecarSettings`.
        file: A settings file, which must exist. With None, the model's default file is used if it
            exists.
        environ: The environment variables. Defaults to `os.environ`.
        flags: Values by field name (`"node_id"`) or dotted name (`"cluster.snapshot_interval"`).
            None values are ignored.
        notify: Called with a message if the default file does not exist.

    Raises:
        FileUnreadable: The file cannot be read.
        YamlRefused: The file is not valid YAML.
        SettingsRefused: The settings are invalid. The error lists every problem with its location.
    """
    return load_with_places(model, file=file, environ=environ, flags=flags, notify=notify)[0]


def load_with_places(
    model: type[S],
    *,
    file: Path | str | None = None,
    environ: Mapping[str, str] | None = None,
    flags: Mapping[str, Any] | None = None,
    notify: Callable[[str], None] = logger.info,
) -> tuple[S, Mapping[DataPath, str]]:
    """Like `load_settings`, but also return the source of each explicitly set value."""
    collected = _Collected(model)
    document = _settings_file(model, file, notify)
    if document is not None:
        collected.add_file(document)
    collected.add_environment(os.environ if environ is None else environ)
    collected.add_flags(flags or {})
    return collected.settings(), collected.places


def variables(model: type[ProcessSettings]) -> dict[str, DataPath]:
    """Return the environment variables that a process reads, mapped to setting paths."""
    known: dict[str, DataPath] = {}
    for name, field in model.model_fields.items():
        section = section_of(field)
        if section is None:
            known[_variable_of(name, field)] = (name,)
            continue
        for inner in section.model_fields:
            known[f"{PREFIX}{name}__{inner}".upper()] = (name, inner)
    return known


def _is_announced(variable: str, value: str) -> bool:
    """Return whether this is a service discovery variable set by Kubernetes."""
    return _ANNOUNCEMENT.fullmatch(f"{variable}={value}") is not None


def _variable_of(name: str, field: FieldInfo) -> str:
    extra = field.json_schema_extra
    if isinstance(extra, dict) and isinstance(extra.get("variable"), str):
        return str(extra["variable"])
    return f"{PREFIX}{name}".upper()


def _nearest_variable(variable: str, known: Iterable[str]) -> str | None:
    """Return the known variable that the user probably meant, ignoring the common prefix.

    Variables without the prefix have generic names that another program's variables may resemble,
    so they must match more closely.
    """
    word, names = variable.removeprefix(PREFIX), set(known)
    plain = {name for name in names if not name.startswith(PREFIX)}
    ours = {name.removeprefix(PREFIX): name for name in names - plain}
    close = nearest(word, ours, cutoff=0.7)
    return nearest(word, plain, cutoff=0.95) or (ours[close] if close else None)


def section_of(field: FieldInfo) -> type[Section] | None:
    """Return the section class of a field, or None if the field is a plain setting."""
    annotation = field.annotation
    if isinstance(annotation, type) and issubclass(annotation, Section):
        return annotation
    return None


def _settings_file(
    model: type[ProcessSettings], file: Path | str | None, notify: Callable[[str], None]
) -> YamlDocument | None:
    try:
        path = with_home(Path(file)) if file is not None else model.default_file
    except ValueError as error:
        raise FileUnreadable(str(file), str(error)) from None
    if path is None:
        return None
    if file is None and not path.exists():
        notify(f"{path} does not exist: using defaults, environment and flags")
        return None
    documents = read_yaml(read_bounded(path), str(path))
    if len(documents) > 1:
        line = documents[1].line_of(())
        raise YamlRefused(str(path), line, 1, "a settings file must contain only one YAML document")
    return documents[0] if documents else None


def read_bounded(path: Path) -> bytes:
    """Read a file, up to one byte more than the YAML size limit.

    Raises:
        FileUnreadable: The operating system reported an error.
    """
    try:
        with path.open("rb") as stream:
            return stream.read(BYTES_MAX + 1)
    except OSError as error:
        raise FileUnreadable(str(path), error.strerror or str(error)) from None


class _Collected:
    """Merged setting values, with the source of each."""

    def __init__(self, model: type[ProcessSettings]) -> None:
        self._model = model
        self._data: dict[str, Any] = {}
        self.places: dict[DataPath, str] = {}
        self._problems: list[Located] = []

    def add_file(self, document: YamlDocument) -> None:
        if not isinstance(document.value, dict):
            self._refuse(
                document.place_of(), (), "the settings must be a mapping of keys to values"
            )
            return
        for path in document.lines:
            self.places[path] = document.place_of(path)
        for key, value in document.value.items():
            self._data[key] = dict(value) if isinstance(value, dict) else value
            field = self._model.model_fields.get(key)
            if value is None and field is not None and section_of(field) is not None:
                self._data[key] = {}

    def add_environment(self, environ: Mapping[str, str]) -> None:
        known = variables(self._model)
        for variable, path in known.items():
            if variable in environ and not _is_announced(variable, environ[variable]):
                self._set(path, environ[variable], f"environment variable {variable}")
        sections = {
            f"{PREFIX}{name}__".upper()
            for model in (RouterSettings, SidecarSettings)
            for name, field in model.model_fields.items()
            if section_of(field) is not None
        }
        others = {*variables(RouterSettings), *variables(SidecarSettings), *_OF_OTHERS} - {*known}
        for variable in sorted(environ):
            if not variable.startswith(PREFIX) or variable in known or variable in others:
                continue
            if _is_announced(variable, environ[variable]):
                continue
            close = _nearest_variable(variable, known)
            sectioned = "__" in variable
            if not sectioned and close is None:
                continue
            message = "unknown setting"
            if sectioned and not variable.startswith(tuple(sections)):
                message = "unknown settings section"
            self._refuse(f"environment variable {variable}", (), message, close)

    def add_flags(self, flags: Mapping[str, Any]) -> None:
        for name, value in flags.items():
            if value is not None:
                path: DataPath = tuple(name.split("."))
                self._set(path, value, f"--{path[-1]}".replace("_", "-"))

    def _set(self, path: DataPath, value: Any, place: str) -> None:
        data = self._data
        for part in path[:-1]:
            inner = data.setdefault(str(part), {})
            if not isinstance(inner, dict):
                return
            data = inner
        data[str(path[-1])] = value
        for known in [p for p in self.places if p[: len(path)] == path]:
            del self.places[known]
        self.places[path] = place

    def _refuse(self, place: str, path: DataPath, message: str, close: str | None = None) -> None:
        self._problems.append(Located(place, Problem.error(path, message, close)))

    def settings(self) -> Any:
        try:
            settings = self._model.model_validate(self._data)
        except ValidationError as error:
            for problem in problems_of(error, self._model, self._data):
                self._problems.append(Located(self._place_of(problem.path), self._hinted(problem)))
        if self._problems:
            raise SettingsRefused(self._problems)
        return settings

    def _place_of(self, path: DataPath) -> str:
        while path:
            if path in self.places:
                return self.places[path]
            path = path[:-1]
        return f"{self._model.title} settings"

    def _hinted(self, problem: Problem) -> Problem:
        """Add instructions to the error for a missing `node_id`."""
        if problem.path != ("node_id",) or "missing" not in problem.message:
            return problem
        message = (
            "node_id is missing: every router needs a unique number; set --node-id, "
            "CONVEYOR_NODE_ID or node_id in the settings file"
        )
        return Problem.error((), message)
