"""The `@lookup` decorator and the service that it declares."""

from __future__ import annotations

import typing
from collections.abc import Callable, Mapping, Sequence
from typing import Any, overload

from conveyor_sdk.errors import CodecError
from conveyor_sdk.handlers.calls.call_time import NO_LIMIT, CallTime
from conveyor_sdk.handlers.calls.called_service import Arguments, CalledService, Limits
from conveyor_sdk.handlers.calls.failures import begin_pause, failures, handler_errors, unreadable
from conveyor_sdk.handlers.definition import Input, Options, Shape, parameters
from conveyor_sdk.values.codec import decode_bytes, decode_json, decode_text, encode
from conveyor_sdk.values.json_forms import is_null
from conveyor_sdk.values.metadata import checked_headers
from conveyor_sdk.wire import info_pb2, lookup_pb2


class Lookup(CalledService):
    """A lookup service, as returned by `@lookup`."""

    kind = info_pb2.KIND_LOOKUP

    def __init__(self, function: Callable[..., Any], options: Options, limits: Limits) -> None:
        super().__init__(function, options, limits)
        if self.shape not in (Shape.PLAIN, Shape.COROUTINE):
            raise self.refused(f"is {self.shape.value}, but a lookup must return its result")

    def asks_for(self) -> Input:
        """Inspect the handler's signature: one key or a list of keys, and optionally `ctx`."""
        hints = parameters(self)
        if self.config is not None:
            del hints["config"]
        wants_context = hints.pop("ctx", None) is not None
        if len(hints) != 1:
            raise self.refused(
                f"takes {', '.join(hints) or 'nothing'}, but a lookup must take one key or a list "
                "of keys"
            )
        (hint,) = hints.values()
        batched = hint is list or typing.get_origin(hint) is list
        item = (typing.get_args(hint) or (str,))[0] if batched else hint
        return Input(batched, wants_context, decode_bytes if item is bytes else decode_text)

    async def answer(
        self, request: lookup_pb2.LookupRequest, traceparent: str = "", time: CallTime = NO_LIMIT
    ) -> bytes:
        """Handle a request and return the serialized response."""
        time.start()
        keys: dict[int, object] = {}
        errors: dict[int, BaseException] = {}
        for index, key in enumerate(request.keys):
            try:
                keys[index] = self.input.codec(key)
            except CodecError as error:
                errors[index] = unreadable(error)
        arguments = Arguments(self, request.call, b"", traceparent).of(())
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
                    begin_pause(error)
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
        """Look up all keys in one call. An exception fails every key."""
        try:
            results = await self._called(list(keys.values()), arguments)
            if isinstance(results, Mapping):
                results = [results.get(key) for key in keys.values()]
            if not isinstance(results, Sequence) or len(results) != len(keys):
                raise TypeError(
                    "a batch lookup must return a mapping, or a list with one entry for each of "
                    f"its {len(keys)} keys; use None for an unknown key"
                )
            return dict(zip(keys, map(_headers, results), strict=True))
        except handler_errors() as error:
            errors.update(dict.fromkeys(keys, error))
            return {}


def _headers(value: object) -> Mapping[str, str] | None:
    """Convert a result to headers. Non-string values become JSON, and nulls are omitted."""
    if value is None:
        return None
    if not isinstance(value, Mapping):
        raise TypeError(f"a lookup must return a mapping or None, not a {type(value).__name__}")
    return checked_headers(
        {str(name): _text(one) for name, one in value.items() if not is_null(one)}
    )


def _text(value: object) -> str:
    """Convert a value to a header string. A JSON string, such as a date, loses its quotes."""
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
    """Declare a lookup, which returns data by key for enriching records.

    ```python
    @lookup
    async def users(ids: list[str]):
        return await db.users_by_id(ids)  # {"17": {"name": "Ada", "plan": "gold"}}
    ```

    The handler takes one key and returns a mapping, or None if the key is unknown. If its parameter
    is annotated `list[...]`, it takes many keys and returns a list in the same order, or a mapping
    from key to result. Keys are strings unless they are annotated as `bytes`. The handler may also
    take `ctx` and `config`, like that of a transform.

    The sidecar requests each distinct key of a batch once, caches the results as the stage's
    `cache` setting specifies, and adds each result to the headers of the records with that key.

    Args:
        function: The handler, when the decorator is used without parentheses.
        name: The service name that manifests refer to. Defaults to the function's name with `_`
            replaced by `-`.
        version: A version string, for display.
        labels: Labels for matching and display.
        timeout: The time limit for one call, in seconds. If None, the stage's setting applies.
        batch: The maximum number of keys per call. If 0, the sidecar decides.
        concurrency: The maximum number of concurrent calls to the handler.

    Raises:
        DefinitionError: The function cannot be used as a lookup.
    """
    options = Options(name, version, labels or {}, timeout)
    limits = Limits(batch, 0, concurrency)

    def declare(handler: Callable[..., Any]) -> Lookup:
        return Lookup(handler, options, limits)

    return declare if function is None else declare(function)
