"""The `Pipeline` objects of a Kubernetes cluster: what there is, and what is written back.

A namespace is listed, then watched from there on, and all of that begins again after `CYCLE_S`. So
a change that a watch has missed, a watch too old to go on (410) and a connection that died in
silence cost a minute at most.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import aclosing
from typing import Any

import httpx2
from lightkube import AsyncClient
from lightkube.core.exceptions import ApiError
from lightkube.generic_resource import create_namespaced_resource
from lightkube.types import PatchType

from conveyor_kubernetes.resource_definition import GROUP, KIND, PLURAL, VERSION
from conveyor_kubernetes.translation import Object, Status

ALL = "*"
CYCLE_S = 60.0
PAUSE_S = 2.0
FINALIZER = f"{GROUP}/pipeline"
"""Keeps a deleted object until its pipeline has ended."""

Key = tuple[str, str]
"""Namespace and name."""

_RESOURCE: Any = create_namespaced_resource(GROUP, VERSION, KIND, PLURAL)
_NOT_FOUND, _CONFLICT, _GONE, _LATER = 404, 409, 410, 429
_log = logging.getLogger(__name__)


class PipelineObjects:
    """The objects as they were last seen; `changed` is set whenever that is news."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self.known: dict[Key, Object] = {}
        self.changed = asyncio.Event()
        self.readable: set[str] = set()
        """Of the namespaces that are followed: those that the API lets be read."""

    async def follow(self, namespace: str = ALL) -> None:
        """Keep `known` up to date, for ever."""
        silent = False
        while True:
            try:
                async with asyncio.timeout(CYCLE_S):
                    await self._list_and_watch(namespace)
            except TimeoutError:
                silent = False
            except httpx2.HTTPError as error:
                if not _is_usual(error):
                    self.readable.discard(namespace)
                    if not silent:
                        _log.warning("the Kubernetes API cannot be read: %s", error or repr(error))
                    silent = True
                await asyncio.sleep(PAUSE_S)

    async def _list_and_watch(self, namespace: str) -> None:
        listing = self._client.list(_RESOURCE, namespace=namespace)
        there = {_key(one): one async for one in listing}
        gone = [key for key in self.known if namespace in (ALL, key[0]) and key not in there]
        for key in gone:
            del self.known[key]
        self.known.update(there)
        self.readable.add(namespace)
        self.changed.set()
        changes: Any = self._client.watch(
            _RESOURCE, namespace=namespace, resource_version=listing.resourceVersion
        )
        async with aclosing(changes):
            async for kind, one in changes:
                if kind == "DELETED":
                    self.known.pop(_key(one), None)
                else:
                    self.known[_key(one)] = one
                self.changed.set()

    async def write_status(self, written: Object, status: Status) -> None:
        """Write a status, unless the object has it."""
        old = written.get("status") or {}
        if old == status:
            return
        absent = {key: None for key in old if key not in status}
        await self._patch(_RESOURCE.Status, written, {"status": {**status, **absent}})

    async def hold(self, written: Object, *, held: bool) -> None:
        """Put our finalizer on an object, or take it off; those of others stay.

        Nothing happens if the object has changed since: then it will be looked at again.
        """
        meta = written["metadata"]
        others = [one for one in meta.get("finalizers") or () if one != FINALIZER]
        changed = {
            "finalizers": [*others, FINALIZER] if held else others,
            "resourceVersion": meta["resourceVersion"],
        }
        await self._patch(_RESOURCE, written, {"metadata": changed})

    async def _patch(self, resource: Any, written: Object, change: Object) -> None:
        namespace, name = _key(written)
        try:
            await self._client.patch(
                resource, name, change, namespace=namespace, patch_type=PatchType.MERGE
            )
        except ApiError as error:
            if not (_is(error, _NOT_FOUND) or _is(error, _CONFLICT)):
                raise


def _key(one: Object) -> Key:
    return one["metadata"]["namespace"], one["metadata"]["name"]


def _is_usual(error: httpx2.HTTPError) -> bool:
    """Whether a watch was too old, or too early: a server fills its cache on the first request."""
    if isinstance(error, ApiError):
        return _is(error, _GONE)
    return isinstance(error, httpx2.HTTPStatusError) and error.response.status_code == _LATER


def _is(error: httpx2.HTTPError, code: int) -> bool:
    return isinstance(error, ApiError) and error.status.code == code
