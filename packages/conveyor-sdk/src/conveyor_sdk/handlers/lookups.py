"""Lookups: values by key, with which a pipeline enriches records.

`@lookup` serves a function of one key, or of many if its parameter has the hint `list[...]`. It
returns what is known of the key as a mapping, and `None` where nothing is; with many keys a list in
their order, or a mapping from key to value. The sidecar asks once for each distinct key of a batch,
remembers the answers as long as the stage says (`cache`), and adds each mapping to the headers of
the records with that key. Keys are text, or `bytes` if the hint says so.

    @lookup
    async def users(ids: list[str]):
        return await db.users_by_id(ids)  # {"17": {"name": "Ada", "plan": "gold"}}
"""

from __future__ import annotations

import typing
from collections.abc import Callable, Mapping, Sequence
from typing import Any, overload

from conveyor_sdk.errors import CodecError
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime
from conveyor_sdk.handlers.calls.called_service import Arguments, CalledService, Limits
from conveyor_sdk.handlers.calls.failures import failures, handler_errors, unreadable
from conveyor_sdk.handlers.definition import Input, Options, Shape, parameters
from conveyor_sdk.values.codec import decode_bytes, decode_json, decode_text, encode
from conveyor_sdk.values.json_forms import is_null
from conveyor_sdk.values.metadata import checked_headers
from conveyor_sdk.wire import info_pb2, lookup_pb2


class Lookup(CalledService):
    """A declared lookup."""

    kind = info_pb2.KIND_LOOKUP

    def __init__(self, function: Callable[..., Any], options: Options, limits: Limits) -> None:
        super().__init__(function, options, limits)
        if self.shape not in (Shape.PLAIN, Shape.COROUTINE):
            raise self.refused(f"is {self.shape.value}; a lookup returns its answer")

    def asks_for(self) -> Input:
        """Return what the function takes: one key or a list of them, and perhaps `ctx`."""
        hints = parameters(self)
        wants_context = hints.pop("ctx", None) is not None
        if len(hints) != 1:
            raise self.refused(f"takes {', '.join(hints) or 'nothing'}; it gets a key, or a list")
        (hint,) = hints.values()
        batched = hint is list or typing.get_origin(hint) is list
        item = (typing.get_args(hint) or (str,))[0] if batched else hint
        return Input(batched, wants_context, decode_bytes if item is bytes else decode_text)

    async def answer(
        self, request: lookup_pb2.LookupRequest, traceparent: str = "", time: CallTime = NO_LIMIT
    ) -> bytes:
        """Return the serialized answer to a request; see `CalledService`."""
        time.start()
        keys: dict[int, object] = {}
        errors: dict[int, BaseException] = {}
        for index, key in enumerate(request.keys):
            try:
                keys[index] = self.input.codec(key)
            except CodecError as error:
                errors[index] = unreadable(error)
        arguments = Arguments(self.input.wants_context, request.call, b"", traceparent).of(())
        if self.input.batched:
            found = await self._many(keys, arguments, errors) if keys else {}
        else:
            found = {}
            for index, value in keys.items():
                if time.over:
                    errors[index] = time.given_back()
                    continue
                try:
                    found[index] = _headers(await self._called(value, arguments))
                except handler_errors() as error:
                    errors[index] = error
        answer = lookup_pb2.LookupResponse(failures=failures(errors))
        for index in range(len(request.keys)):
            headers = found.get(index)
            answer.found.add(headers=headers or {})
            answer.missing.append(headers is None)
        return answer.SerializeToString()

    async def _called(self, value: object, arguments: Mapping[str, Any]) -> Any:
        result = self.function(value, **arguments)
        return await result if self.shape is Shape.COROUTINE else result

    async def _many(
        self,
        keys: Mapping[int, object],
        arguments: Mapping[str, Any],
        errors: dict[int, BaseException],
    ) -> dict[int, Mapping[str, str] | None]:
        """Ask for many keys at once; an exception is that of each of them."""
        try:
            results = await self._called(list(keys.values()), arguments)
            if isinstance(results, Mapping):
                results = [results.get(key) for key in keys.values()]
            if not isinstance(results, Sequence) or len(results) != len(keys):
                raise TypeError(
                    f"a lookup of many keys returns a mapping, or a list with one entry for each "
                    f"of its {len(keys)} keys; None stands for one that is not known"
                )
            return dict(zip(keys, map(_headers, results), strict=True))
        except handler_errors() as error:
            errors.update(dict.fromkeys(keys, error))
            return {}


def _headers(value: object) -> Mapping[str, str] | None:
    """What is known of a key, as headers: text as it is, other values as JSON, None left out."""
    if value is None:
        return None
    if not isinstance(value, Mapping):
        raise TypeError(f"a lookup returns a mapping or None, not a {type(value).__name__}")
    return checked_headers(
        {str(name): _text(one) for name, one in value.items() if not is_null(one)}
    )


def _text(value: object) -> str:
    """Return a value as text: what is text in JSON, such as a date, stands there without quotes."""
    text = encode(value).decode()
    if isinstance(value, str | bytes) or not text.startswith('"'):
        return text
    return str(decode_json(text.encode()))


@overload
def lookup(function: Callable[..., Any], /) -> Lookup: ...
@overload
def lookup(
    *,
    name: str | None = None,
    version: str = "",
    labels: Mapping[str, str] | None = None,
    timeout: float | None = None,
    batch: int = 0,
    concurrency: int = 1,
) -> Callable[[Callable[..., Any]], Lookup]: ...
def lookup(
    function: Callable[..., Any] | None = None,
    /,
    *,
    name: str | None = None,
    version: str = "",
    labels: Mapping[str, str] | None = None,
    timeout: float | None = None,
    batch: int = 0,
    concurrency: int = 1,
) -> Lookup | Callable[[Callable[..., Any]], Lookup]:
    """Declare a lookup; see the module for what the function may be.

    Args:
        function: The handler, when the decorator is used without parentheses.
        name: What manifests refer to; by default the function's name with `-` for `_`.
        version: For display.
        labels: For matching and display.
        timeout: Seconds that one call may take; None leaves it to the stage.
        batch: Records in one call at most; 0 leaves it to the sidecar.
        concurrency: Calls of the handler at the same time.

    Raises:
        DefinitionError: The function cannot be a lookup.
    """
    options = Options(name, version, labels or {}, timeout)
    limits = Limits(batch, 0, concurrency)

    def declare(handler: Callable[..., Any]) -> Lookup:
        return Lookup(handler, options, limits)

    return declare if function is None else declare(function)
