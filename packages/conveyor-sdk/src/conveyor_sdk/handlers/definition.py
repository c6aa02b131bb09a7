"""The base class of declared services, and the inspection of handler signatures.

Each decorator accepts plain functions, coroutine functions and generators, for single records or
batches. The signature selects the variant. An unusable handler is rejected at the decorator, with
its name and file, rather than when the first record arrives.
"""

from __future__ import annotations

import enum
import functools
import inspect
import logging
import os
import re
import typing
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, is_dataclass
from datetime import timedelta

from conveyor_sdk.errors import WAITS_FOR_CONFIG, Busy, ConfigError, DefinitionError
from conveyor_sdk.record import Record
from conveyor_sdk.tables.frames import form_for
from conveyor_sdk.values.codec import Codec, codec_for, decode_bytes
from conveyor_sdk.wire import info_pb2

if typing.TYPE_CHECKING:
    from conveyor_sdk.values.typed_config import TypedConfig

_log = logging.getLogger("conveyor_sdk.definition")

NAME_PATTERN = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
"""The pattern that service names must match."""
LABELS_MAX = 64
LABEL_BYTES_MAX = 256


class Shape(enum.Enum):
    """The kind of Python function that a handler is."""

    PLAIN = "a plain function"
    COROUTINE = "an async function"
    GENERATOR = "a generator"
    ASYNC_GENERATOR = "an async generator"

    @property
    def on_loop(self) -> bool:
        """Whether the handler runs on the event loop rather than in a thread."""
        return self in (Shape.COROUTINE, Shape.ASYNC_GENERATOR)


@dataclass(frozen=True, slots=True)
class Options:
    """The options that all decorators share.

    Attributes:
        name: The service name that manifests refer to. Defaults to the function's name with `_`
            replaced by `-`.
        version: The version that stages select. Defaults to `CONVEYOR_SERVICE_VERSION`.
        labels: Labels for matching and display.
        timeout: The time limit for one call, in seconds. If None, the stage's setting applies.
    """

    name: str | None = None
    version: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    timeout: float | None = None


class Service:
    """A declared service. Calling it calls the handler directly, which is useful in tests.

    Attributes:
        needs_order: Set it to make the stage wait unless its edges preserve the order of each key.
        needs_partition_order: Set it with `needs_order` if the edges need `order: partition`.
        needs_stable_offsets: Set it to make the stage wait unless every upstream source has stable
            offsets.
        needs_upstream: Set it to have each input name the stage that sent it.
        config: Converts a stage's `config`, if the handler has a `config` parameter.
    """

    kind: info_pb2.Kind.ValueType
    needs_order = False
    needs_partition_order = False
    needs_stable_offsets = False
    needs_upstream = False

    def __init__(self, function: Callable[..., typing.Any], options: Options) -> None:
        written = _written(function)
        if not inspect.isroutine(written):
            raise DefinitionError(f"@{self.word} must decorate a function, not {function!r}")
        self.function = function
        self.name = options.name or written.__name__.strip("_").replace("_", "-").lower()
        self.version = options.version or os.environ.get("CONVEYOR_SERVICE_VERSION", "")
        self.labels = dict(options.labels)
        self.timeout = options.timeout
        self.shape = shape_of(function)
        if not NAME_PATTERN.fullmatch(self.name):
            raise self.refused(
                f"{self.name!r} is not a valid name; pass name= with up to 63 characters from "
                "a-z, 0-9 and -"
            )
        if len(self.labels) > LABELS_MAX:
            raise self.refused(f"has {len(self.labels)} labels; the maximum is {LABELS_MAX}")
        for label, value in self.labels.items():
            if max(len(label.encode()), len(value.encode())) > LABEL_BYTES_MAX:
                raise self.refused(f"label {label!r} is longer than {LABEL_BYTES_MAX} bytes")
        if self.timeout is not None and not 0 < self.timeout <= 600:
            raise self.refused(f"timeout={self.timeout}: expected seconds, above 0 and at most 600")
        self.config = _config_of(self)
        functools.update_wrapper(self, function, updated=())
        _declared.append(self)

    def __call__(self, *args: typing.Any, **kwargs: typing.Any) -> typing.Any:
        """Call the decorated function."""
        return self.function(*args, **kwargs)

    def __repr__(self) -> str:
        return f"<{self.word} {self.name}>"

    @property
    def word(self) -> str:
        """The decorator's name, such as `sink`, for use in messages."""
        return type(self).__name__.lower()

    def refused(self, why: str) -> DefinitionError:
        """Return a `DefinitionError` that gives the handler's location and the reason."""
        written = _written(self.function)
        code = getattr(written, "__code__", None)
        where = f" ({code.co_filename}:{code.co_firstlineno})" if code else ""
        return DefinitionError(f"@{self.word} {written.__name__}{where}: {why}")

    def config_problem(self, config: Mapping[str, str]) -> Busy | None:
        """Return the outcome that makes a stage wait, if its `config` is invalid."""
        try:
            self.config_argument(config)
        except ConfigError as error:
            return Busy(f"{WAITS_FOR_CONFIG}{error}")
        return None

    def config_argument(self, config: Mapping[str, str]) -> dict[str, object]:
        """Return the keyword argument `config`, or nothing if the handler does not take it.

        Raises:
            ConfigError: The stage's `config` is invalid.
        """
        return {} if self.config is None else {"config": self.config.of(config)}

    def config_parameter(self, callback: Callable[..., typing.Any]) -> tuple[str, ...]:
        """Return `("config",)` if a callback, such as an `at_end` function, takes that.

        Raises:
            DefinitionError: The handler does not declare the class of `config`.
        """
        if "config" not in inspect.signature(callback).parameters:
            return ()
        if self.config is None:
            name = _written(callback).__name__
            raise self.refused(f"{name} takes config, so the handler must take config too")
        return ("config",)

    async def describe(self) -> info_pb2.ServiceDescription:
        """Return the service's entry in the `Describe` response."""
        description = info_pb2.ServiceDescription(
            name=self.name,
            kind=self.kind,
            version=self.version,
            labels=self.labels,
            needs_order=self.needs_order,
            needs_partition_order=self.needs_partition_order,
            needs_stable_offsets=self.needs_stable_offsets,
            needs_upstream=self.needs_upstream,
        )
        if self.timeout is not None:
            description.call_timeout.FromTimedelta(timedelta(seconds=self.timeout))
        return description


def _written(function: Callable[..., typing.Any]) -> typing.Any:
    """Return the underlying function, unwrapping any `functools.partial`."""
    while isinstance(function, functools.partial):
        function = function.func
    return function


_declared: list[Service] = []


def declared_services() -> list[Service]:
    """Return the services that this process has declared, in order."""
    return list(_declared)


def shape_of(function: Callable[..., typing.Any]) -> Shape:
    """Return which kind of function `function` is."""
    if inspect.isasyncgenfunction(function):
        return Shape.ASYNC_GENERATOR
    if inspect.iscoroutinefunction(function):
        return Shape.COROUTINE
    if inspect.isgeneratorfunction(function):
        return Shape.GENERATOR
    return Shape.PLAIN


def parameters(service: Service) -> dict[str, object]:
    """Return the type hints of the handler's required parameters, by name.

    Raises:
        DefinitionError: A parameter cannot be passed by name, or a hint cannot be resolved.
    """
    try:
        hints = typing.get_type_hints(_written(service.function))
    except Exception as error:
        raise service.refused(f"a type hint cannot be resolved: {error}") from error
    found: dict[str, object] = {}
    for name, parameter in inspect.signature(service.function).parameters.items():
        if parameter.kind in (parameter.VAR_POSITIONAL, parameter.VAR_KEYWORD):
            raise service.refused(f"{parameter} is not supported; name each parameter")
        if parameter.kind is parameter.POSITIONAL_ONLY and name == "ctx":
            raise service.refused("ctx is passed by keyword; remove the / after it")
        if parameter.default is parameter.empty or name == "ctx":
            found[name] = hints.get(name, inspect.Parameter.empty)
    return found


def _config_of(service: Service) -> TypedConfig | None:
    """Inspect the handler's `config` parameter. A sole parameter of that name is the value."""
    parameter = inspect.signature(service.function).parameters.get("config")
    if parameter is None:
        return None
    hints = parameters(service)
    if "config" not in hints:
        is_model = is_dataclass(parameter.default) or hasattr(parameter.default, "model_dump")
        if is_model and not isinstance(service.function, functools.partial):
            why = "config has a default, so the manifest does not set it; remove the default"
            _log.warning("%s", service.refused(why))
        return None
    if not hints.keys() - {"config", "ctx", "state", "db"}:
        return None
    is_first = next(iter(hints)) == "config" and service.kind != info_pb2.KIND_SOURCE
    if is_first or parameter.kind is parameter.POSITIONAL_ONLY:
        raise service.refused("config is passed by keyword; make it the last parameter")
    from conveyor_sdk.values.typed_config import TypedConfig  # noqa: PLC0415 - rarely needed

    try:
        return TypedConfig(hints["config"])
    except TypeError as error:
        raise service.refused(str(error)) from None


def asks_for_state(function: Callable[..., typing.Any]) -> bool:
    """Return whether a handler takes `state`. A sole parameter is always the value."""
    try:
        asked = inspect.signature(function).parameters.values()
    except (TypeError, ValueError):  # Not a function; `Service` reports that.
        return False
    required = [one.name for one in asked if one.default is one.empty and one.name != "ctx"]
    return "state" in required and len(required) > 1


def asks_for_table(function: Callable[..., typing.Any]) -> bool:
    """Return whether a required parameter of a handler has a table class as its type hint."""
    try:
        hints = typing.get_type_hints(_written(function))
        asked = inspect.signature(function).parameters.values()
    except Exception:  # `parameters` reports this.
        return False
    return any(one.default is one.empty and _is_table_hint(hints.get(one.name)) for one in asked)


def _is_table_hint(hint: object) -> bool:
    """Whether a hint is a user's table class, or the `Batch` that built-in operators take."""
    module = getattr(hint, "__module__", None)
    return form_for(hint) is not None or module == "conveyor_sdk.handlers.tabular.batches"


@dataclass(frozen=True, slots=True)
class Input:
    """The input that a handler's signature asks for.

    Attributes:
        batched: The handler takes a list of records.
        wants_context: The handler has a `ctx` parameter.
        codec: Decodes one payload.
        whole: The handler takes each value wrapped in a `Record`.
        table: The class of the table that the handler takes, if it takes one.
    """

    batched: bool
    wants_context: bool
    codec: Codec
    whole: bool = False
    table: object = None


def input_of(service: Service, given: Collection[str] = ()) -> Input:
    """Inspect the signature of a transform's or sink's handler.

    Args:
        service: The transform or sink.
        given: Extra parameters that the handler must have. They are passed by keyword.

    Raises:
        DefinitionError: The handler does not take exactly one value and optionally `ctx`.
    """
    hints = parameters(service)
    if service.config is not None:
        del hints["config"]
    for name in given:
        if hints.pop(name, None) is None:
            raise service.refused(f"needs a parameter {name}")
    wants_context = hints.pop("ctx", None) is not None
    if len(hints) != 1:
        raise service.refused(
            f"takes {', '.join(hints) or 'nothing'}, but must take one value (or a batch, "
            "annotated list[...]) and optionally ctx and config"
        )
    ((name, hint),) = hints.items()
    if _is_table_hint(hint):
        return Input(False, wants_context, decode_bytes, table=hint)
    if name == "record" and hint is inspect.Parameter.empty and "state" in given:
        hint = Record  # State needs keys and event times.
    batched = hint is list or typing.get_origin(hint) is list
    item: object = hint
    if batched:
        item = (typing.get_args(hint) or (typing.Any,))[0]
    whole = item is Record or typing.get_origin(item) is Record
    value = (typing.get_args(item) or (typing.Any,))[0] if whole else item
    codec = codec_for(typing.Any if isinstance(value, typing.TypeVar) else value)
    if codec is None:
        raise service.refused(
            f"cannot decode a payload to {value!r} for parameter {name}; use bytes, str, dict, a "
            "dataclass, Record, or a table such as pyarrow.Table"
        )
    return Input(batched, wants_context, codec, whole)
