"""Lookups: what a function may take and return."""

from __future__ import annotations

import asyncio

import pytest

from conveyor_sdk import Busy, DefinitionError, Lookup, lookup
from conveyor_sdk.wire import lookup_pb2, record_pb2


def ask(service: Lookup, *keys: bytes) -> lookup_pb2.LookupResponse:
    data = asyncio.run(service.answer(lookup_pb2.LookupRequest(keys=keys)))
    return lookup_pb2.LookupResponse.FromString(data)


@pytest.mark.parametrize("listed", [False, True])
def test_many_keys_are_answered_by_a_mapping_or_in_order(listed: bool) -> None:
    """A key that is absent, or whose entry is None, is missing."""
    known = {"a": {"n": 1}, "c": None}

    @lookup
    def letters(keys: list[str]) -> object:
        return [known.get(key) for key in keys] if listed else known

    answer = ask(letters, b"a", b"b", b"c")
    assert list(answer.missing) == [False, True, True]
    assert answer.found[0].headers == {"n": "1"}


def test_bytes_stay_bytes_and_a_key_that_is_no_text_is_named() -> None:
    """The type hint determines how a key is decoded, as it does for payloads."""

    @lookup
    async def raw(key: bytes) -> dict[str, str]:
        return {"hex": key.hex()}

    @lookup
    def text(keys: list[str]) -> dict[str, dict[str, str]]:
        return {key: {} for key in keys}

    assert ask(raw, b"\xff").found[0].headers == {"hex": "ff"}
    (failure,) = ask(text, b"a", b"\xff").failures
    assert (failure.index, failure.kind) == (1, record_pb2.FAILURE_KIND_REJECT)


def test_what_is_raised_is_said_of_the_keys_that_it_concerns() -> None:
    """An exception fails its own key, and a batch result of the wrong length fails all."""

    @lookup
    def one(key: str) -> dict[str, str]:
        if key == "b":
            raise Busy("later")
        return {}

    @lookup
    def short(keys: list[str]) -> list[None]:
        return [None]

    (failure,) = ask(one, b"a", b"b").failures
    assert (failure.index, failure.kind, failure.reason) == (
        1,
        record_pb2.FAILURE_KIND_BUSY,
        "later",
    )
    failures = ask(short, b"a", b"b").failures
    assert [failure.index for failure in failures] == [0, 1]
    assert "one entry for each of its 2 keys" in failures[0].reason


def test_a_function_that_cannot_be_a_lookup_is_refused() -> None:
    """The decorator rejects a function with two parameters, and a generator."""
    with pytest.raises(DefinitionError, match="must take one key or a list of keys"):

        @lookup
        def two(key: str, other: str) -> None: ...

    with pytest.raises(DefinitionError, match="a lookup must return its result"):

        @lookup
        def many(key: str):
            yield key
