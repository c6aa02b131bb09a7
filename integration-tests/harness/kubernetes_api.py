"""An in-memory fake of the Kubernetes API server, with its documented guarantees.

- Each change has a new `resourceVersion`. A list returns the current one, and a watch continues
  from it, with bookmarks. A version removed by `compact` gets 410.
- An update with an old `resourceVersion` gets 409. `metadata.generation` increases only when the
  spec changes. Only `/status` changes the status, and it changes nothing else.
- A deleted object remains, marked, until its last finalizer is removed.
- TokenReview responds from `tokens`. Requests without the server's own token are rejected.

    async with KubernetesApi() as api:
        api.create("pipelines", {...})
"""

from __future__ import annotations

import asyncio
import copy
import datetime
import json
import socket
import ssl
import uuid
from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any, Self

from aiohttp import web

from conveyor_raft.testing.certificates import Authority

Object = dict[str, Any]
TOKEN = "the-token-of-the-pod"
NAME = "kubernetes.default.svc"
BOOKMARK_S = 0.2


class RefusalError(Exception):
    """An error response, in the form of a Kubernetes `Status`."""

    def __init__(self, code: int, reason: str, message: str) -> None:
        super().__init__(message)
        self.status = {
            "kind": "Status",
            "apiVersion": "v1",
            "status": "Failure",
            "message": message,
            "reason": reason,
            "code": code,
        }


class KubernetesApi:
    """Serves any kind of namespaced resource below `/apis/GROUP/VERSION` on a free port."""

    def __init__(self, folder: Path | None = None, at: socket.socket | None = None) -> None:
        """With `folder`, serve HTTPS and write `ca.crt` and `token` there, as in a pod.

        With the bound socket `at`, serve there as `NAME` instead of on a free loopback port.
        """
        self.folder = folder
        self._at = at
        self.tokens: dict[str, Object] = {}
        self.requests: list[tuple[str, str]] = []
        self.refuse: dict[str, int] = {}
        """For each HTTP method, the number of upcoming requests that fail with 500."""
        self._objects: dict[tuple[str, str, str], Object] = {}
        self._events: list[tuple[int, str, str, Object]] = []
        self._version = 100
        self._oldest = 100
        self._changed = asyncio.Event()
        self._watches: list[web.Request] = []

    # Test interface

    def know(self, token: str, account: str, pod: str = "a-pod") -> None:
        """Register a pod's token for Conveyor. `account` is `NAMESPACE:NAME`."""
        known = {"pod-name": [pod], "pod-uid": [f"uid-{pod}"]}
        extra = {f"authentication.kubernetes.io/{key}": one for key, one in known.items()}
        user = {"username": f"system:serviceaccount:{account}", "extra": extra}
        self.tokens[token] = {"user": user, "audiences": ["conveyor"]}

    def create(self, plural: str, written: Object) -> Object:
        """Store a new object."""
        made = copy.deepcopy(written)
        meta = made["metadata"]
        meta.setdefault("namespace", "default")
        key = (plural, meta["namespace"], meta["name"])
        if key in self._objects:
            raise RefusalError(409, "AlreadyExists", f'{plural} "{meta["name"]}" already exists')
        now = datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        meta |= {"uid": str(uuid.uuid4()), "creationTimestamp": now, "generation": 1}
        made.pop("status", None)
        return self._store("ADDED", key, made)

    def get(self, plural: str, name: str, namespace: str = "default") -> Object | None:
        """Return a copy of an object, or None."""
        return copy.deepcopy(self._objects.get((plural, namespace, name)))

    def update(
        self, plural: str, changed: Object, *, part: str = "", namespace: str = "default"
    ) -> Object:
        """Replace an object, or only its status."""
        meta = changed["metadata"]
        key = (plural, meta.get("namespace", namespace), meta["name"])
        old = self._found(key)
        if meta.get("resourceVersion") not in (None, old["metadata"]["resourceVersion"]):
            raise RefusalError(
                409,
                "Conflict",
                f'Operation cannot be fulfilled on {plural} "{key[2]}": the object has been'
                " modified; please apply your changes to the latest version and try again",
            )
        new = copy.deepcopy(old)
        if part == "status":
            new["status"] = copy.deepcopy(changed.get("status"))
        else:
            new |= copy.deepcopy({k: v for k, v in changed.items() if k != "status"})
            for fixed in ("uid", "creationTimestamp", "generation", "deletionTimestamp"):
                new["metadata"].pop(fixed, None)
                if fixed in old["metadata"]:
                    new["metadata"][fixed] = old["metadata"][fixed]
            if new.get("spec") != old.get("spec"):
                new["metadata"]["generation"] += 1
        new["metadata"]["resourceVersion"] = old["metadata"]["resourceVersion"]
        if new == old:
            return new
        if "deletionTimestamp" in new["metadata"] and not new["metadata"].get("finalizers"):
            return self._remove(key, new)
        return self._store("MODIFIED", key, new)

    def delete(self, plural: str, name: str, namespace: str = "default") -> Object:
        """Delete an object, or mark it while it has finalizers."""
        key = (plural, namespace, name)
        old = copy.deepcopy(self._found(key))
        if not old["metadata"].get("finalizers"):
            return self._remove(key, old)
        if "deletionTimestamp" in old["metadata"]:
            return old
        old["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z"
        return self._store("MODIFIED", key, old)

    def compact(self) -> None:
        """Discard the change history and close all watches, so that resuming them fails."""
        self._version += 1
        self._oldest = self._version
        self._events.clear()
        for watch in self._watches:
            if watch.transport is not None:
                watch.transport.close()

    def kubeconfig(self) -> Object:
        """Return what `~/.kube/config` would hold."""
        cluster = {"server": self.url}
        if self.folder:
            cluster["certificate-authority"] = str(self.folder / "ca.crt")
        return {
            "current-context": "double",
            "contexts": [{"name": "double", "context": {"cluster": "double", "user": "pod"}}],
            "clusters": [{"name": "double", "cluster": cluster}],
            "users": [{"name": "pod", "user": {"token": TOKEN}}],
        }

    # Storage

    def _found(self, key: tuple[str, str, str]) -> Object:
        if key not in self._objects:
            raise RefusalError(404, "NotFound", f'{key[0]} "{key[2]}" not found')
        return self._objects[key]

    def _store(self, kind: str, key: tuple[str, str, str], new: Object) -> Object:
        self._version += 1
        new["metadata"]["resourceVersion"] = str(self._version)
        if kind == "DELETED":
            self._objects.pop(key)
        else:
            self._objects[key] = new
        self._events.append((self._version, kind, key[0], copy.deepcopy(new)))
        self._changed.set()
        self._changed = asyncio.Event()
        return copy.deepcopy(new)

    def _remove(self, key: tuple[str, str, str], old: Object) -> Object:
        return self._store("DELETED", key, old)

    def _listed(self, plural: str, namespace: str | None) -> Iterator[Object]:
        for (kind, place, _), one in sorted(self._objects.items()):
            if kind == plural and namespace in (None, place):
                yield one

    # HTTP

    async def _answer(self, request: web.Request) -> web.StreamResponse:
        self.requests.append((request.method, request.path))
        if self.folder and request.headers.get("Authorization") != f"Bearer {TOKEN}":
            return _refused(RefusalError(401, "Unauthorized", "Unauthorized"))
        if self.refuse.get(request.method):
            self.refuse[request.method] -= 1
            return _refused(RefusalError(500, "InternalError", "etcdserver: request timed out"))
        try:
            if request.path == "/apis/authentication.k8s.io/v1/tokenreviews":
                return web.json_response(self._reviewed(await request.json()), status=201)
            return await self._resource(request)
        except RefusalError as refusal:
            return _refused(refusal)

    def _reviewed(self, question: Object) -> Object:
        spec = question["spec"]
        known = self.tokens.get(spec["token"])
        if known is None:
            status: Object = {"user": {}, "error": "invalid bearer token"}
        elif not set(spec["audiences"]) & set(known["audiences"]):
            error = f"token audiences {known['audiences']} is invalid for the target audiences"
            status = {"user": {}, "error": f"{error} {spec['audiences']}"}
        else:
            both = [one for one in spec["audiences"] if one in known["audiences"]]
            status = {"authenticated": True, "user": known["user"], "audiences": both}
        return {**question, "status": status}

    async def _resource(self, request: web.Request) -> web.StreamResponse:
        words = request.path.strip("/").split("/")[3:]  # after apis/GROUP/VERSION
        namespace = words[1] if words[0] == "namespaces" else None
        plural, *rest = words[2:] if namespace else words
        if request.method == "GET" and not rest:
            if request.query.get("watch") in ("true", "1"):
                return await self._watch(request, plural, namespace)
            items = list(self._listed(plural, namespace))
            meta = {"resourceVersion": str(self._version)}
            return web.json_response({"kind": "List", "metadata": meta, "items": items})
        place = namespace or "default"
        if request.method == "POST":
            written = await request.json()
            written["metadata"].setdefault("namespace", place)
            return web.json_response(self.create(plural, written), status=201)
        name, part = rest[0], rest[1] if len(rest) > 1 else ""
        if request.method == "GET":
            return web.json_response(self._found((plural, place, name)))
        if request.method == "DELETE":
            return web.json_response(self.delete(plural, name, place))
        changed = await request.json()
        if request.method == "PATCH":
            if request.content_type != "application/merge-patch+json":
                raise RefusalError(415, "UnsupportedMediaType", "send a merge patch")
            patch, changed = changed, copy.deepcopy(self._found((plural, place, name)))
            changed["metadata"].pop("resourceVersion")
            changed = merged(changed, patch)
        return web.json_response(self.update(plural, changed, part=part, namespace=place))

    async def _watch(
        self, request: web.Request, plural: str, namespace: str | None
    ) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Type": "application/json"})
        await response.prepare(request)
        self._watches.append(request)
        try:
            async for event in self._changes(request, plural, namespace):
                await response.write(json.dumps(event).encode() + b"\n")
        except (ConnectionError, asyncio.CancelledError):
            pass
        finally:
            self._watches.remove(request)
        return response

    async def _changes(
        self, request: web.Request, plural: str, namespace: str | None
    ) -> AsyncIterator[Object]:
        seen = int(request.query.get("resourceVersion") or self._version)
        if seen < self._oldest:
            text = f"too old resource version: {seen} ({self._oldest})"
            yield {"type": "ERROR", "object": RefusalError(410, "Expired", text).status}
            return
        loop = asyncio.get_running_loop()
        end = loop.time() + float(request.query.get("timeoutSeconds") or 300)
        while loop.time() < end:
            changed = self._changed
            for version, kind, of, one in list(self._events):
                place = one["metadata"]["namespace"]
                if version > seen and of == plural and namespace in (None, place):
                    yield {"type": kind, "object": one}
            seen = self._version
            try:
                await asyncio.wait_for(changed.wait(), BOOKMARK_S)
            except TimeoutError:
                if request.query.get("allowWatchBookmarks") in ("true", "1"):
                    empty = {"metadata": {"resourceVersion": str(seen)}}
                    yield {"type": "BOOKMARK", "object": empty}

    async def __aenter__(self) -> Self:
        application = web.Application()
        application.router.add_route("*", "/{path:.*}", self._answer)
        self._runner = web.AppRunner(application, shutdown_timeout=0.1)
        await self._runner.setup()
        listening = self._at or socket.create_server(("127.0.0.1", 0))
        await web.SockSite(self._runner, listening, ssl_context=self._certified()).start()
        self.port = self._runner.addresses[0][1]
        self.url = f"http{'s' if self.folder else ''}://localhost:{self.port}"
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._runner.cleanup()

    def _certified(self) -> ssl.SSLContext | None:
        if self.folder is None:
            return None
        authority = Authority()
        issued = authority.issue(dns_names=["localhost", NAME])
        (self.folder / "ca.crt").write_bytes(authority.pem)
        (self.folder / "token").write_text(TOKEN)
        pair = self.folder / "server.pem"
        pair.write_bytes(issued.key + issued.certificate)
        context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        context.load_cert_chain(pair)
        return context


def merged(old: Any, patch: Any) -> Any:
    """Apply a merge patch (RFC 7386)."""
    if not isinstance(patch, dict):
        return patch
    new = dict(old) if isinstance(old, dict) else {}
    for key, value in patch.items():
        if value is None:
            new.pop(key, None)
        else:
            new[key] = merged(new.get(key), value)
    return new


def _refused(refusal: RefusalError) -> web.Response:
    return web.json_response(refusal.status, status=refusal.status["code"])
