"""A cache of the cluster's `Pipeline` objects, and updates to their status and finalizers.

Each namespace is listed and then watched, and the cycle restarts every `CYCLE_S`. This bounds the
delay from a missed event, an expired watch (410) or a silently dropped connection to one minute.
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
"""Keeps a deleted object until its pipeline has stopped."""

Key = tuple[str, str]
"""Namespace and name."""

_RESOURCE: Any = create_namespaced_resource(GROUP, VERSION, KIND, PLURAL)
_NOT_FOUND, _CONFLICT, _GONE, _LATER = 404, 409, 410, 429
_log = logging.getLogger(__name__)


class PipelineObjects:
    """The last seen state of the objects. `changed` is set on every update."""

    def __init__(self, client: AsyncClient) -> None:
        self._client = client
        self.known: dict[Key, Object] = {}
        self.changed = asyncio.Event()
        self.readable: set[str] = set()
        """The watched namespaces that the API currently allows reading."""

    async def follow(self, namespace: str = ALL) -> None:
        """Keep `known` up to date until cancelled."""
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
                        _log.warning(
                            "cannot read from the Kubernetes API: %s", error or repr(error)
                        )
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
        """Write an object's status if it has changed."""
        old = written.get("status") or {}
        if old == status:
            return
        absent = {key: None for key in old if key not in status}
        await self._patch(_RESOURCE.Status, written, {"status": {**status, **absent}})

    async def hold(self, written: Object, *, held: bool) -> None:
        """Add or remove the controller's finalizer, and keep any others.

        Does nothing if the object has changed in the meantime. That change triggers another round.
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
    """Return whether a watch merely expired, or started before the server's cache was ready."""
    if isinstance(error, ApiError):
        return _is(error, _GONE)
    return isinstance(error, httpx2.HTTPStatusError) and error.response.status_code == _LATER


def _is(error: httpx2.HTTPError, code: int) -> bool:
    return isinstance(error, ApiError) and error.status.code == code
