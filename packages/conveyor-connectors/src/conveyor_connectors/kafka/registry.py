"""A client for schema registries with Confluent's API, and the framing of their messages."""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar
from urllib.parse import quote

import msgspec
from yarl import URL

from conveyor_connectors.kafka.settings import RegistrySettings
from conveyor_connectors.policy import Forbidden, Policy
from conveyor_connectors.shared.http.client import Client, Response, shown
from conveyor_sdk import Busy

T = TypeVar("T")

PREFIX_BYTES = 5
"""A message starts with a zero byte and the schema's ID."""
REFERENCES_MAX = 500
_MEDIA_TYPE = "application/vnd.schemaregistry.v1+json"
_NOT_FOUND = (40401, 40402, 40403)
"""The registry's codes for an unknown subject, version and schema. A wrong URL gives another."""


def prefix_for(schema_id: int) -> bytes:
    """Return what precedes a value that is written with a schema."""
    return b"\0" + schema_id.to_bytes(4, "big")


class Reference(msgspec.Struct, frozen=True):
    """Another schema that a schema uses under a name."""

    name: str
    subject: str
    version: int


class Schema(msgspec.Struct, rename="camel"):
    """A schema as the registry returns it. A response for an ID does not repeat the ID."""

    schema: str
    id: int = 0
    schema_type: str | None = None
    references: list[Reference] | None = None

    @property
    def format(self) -> str:
        """`avro`, `protobuf` or `json`."""
        return (self.schema_type or "avro").lower()


class _Id(msgspec.Struct):
    id: int


class _Error(msgspec.Struct):
    error_code: int


class NotRegisteredError(LookupError):
    """The registry has no such subject, version or schema."""


class Registry:
    """One registry. Its methods block, and raise `Busy` if it is unavailable or denies access."""

    def __init__(self, settings: RegistrySettings, policy: Policy) -> None:
        self._settings, self._policy = settings, policy
        self._url = URL(settings.url)
        self.name = shown(self._url)
        policy.check_connect(self._url.raw_host or "", self._url.port or 0)

    def by_id(self, schema_id: int) -> Schema:
        """Return the schema with an ID, or raise `NotRegisteredError`."""
        return self._request(Schema, ("schemas", "ids", str(schema_id)))

    def by_subject(self, subject: str, version: int | None = None) -> Schema:
        """Return a version of a subject, by default the latest, or raise `NotRegisteredError`."""
        return self._request(Schema, ("subjects", subject, "versions", str(version or "latest")))

    def id_of(self, subject: str, schema: str, kind: str, *, register: bool) -> int:
        """Return a schema's ID. Raise `NotRegisteredError` if it is new, unless `register`."""
        body = {"schema": schema} | ({} if kind == "avro" else {"schemaType": kind.upper()})
        try:
            return self._request(_Id, ("subjects", subject), body).id
        except NotRegisteredError:
            if not register:
                raise
        return self._request(_Id, ("subjects", subject, "versions"), body).id

    def referenced(self, schema: Schema) -> dict[str, str]:
        """Return the schemas that one refers to, by name, each after those that it refers to."""
        found: dict[str, str] = {}
        seen: set[str] = set()

        def visit(references: list[Reference] | None) -> None:
            for one in references or ():
                if one.name in seen:
                    continue
                seen.add(one.name)
                if len(seen) > REFERENCES_MAX:
                    raise Busy(f"a schema in {self.name} has over {REFERENCES_MAX} references")
                try:
                    other = self.by_subject(one.subject, one.version)
                except NotRegisteredError:
                    raise Busy(
                        f"a schema refers to version {one.version} of the subject {one.subject}, "
                        f"which {self.name} does not have; restore that version"
                    ) from None
                visit(other.references)
                found[one.name] = other.schema

        visit(schema.references)
        return found

    def _request(self, kind: type[T], path: tuple[str, ...], body: Any = None) -> T:
        segments = (quote(one, safe="") for one in path)
        url = self._url.joinpath(*segments, encoded=True).with_query(self._url.query)
        # Requests are rare, and the caller's thread may already be running an event loop.
        with ThreadPoolExecutor(1) as thread:
            response = thread.submit(asyncio.run, self._send(url, body)).result()
        try:
            if response.status == 200:
                return msgspec.json.decode(response.body, type=kind)
            code = msgspec.json.decode(response.body, type=_Error).error_code
        except msgspec.DecodeError:
            code = 0
        if response.status == 404 and code in _NOT_FOUND:
            raise NotRegisteredError
        remedy = {401: "registry.auth", 403: "registry.auth", 409: "schema", 422: "schema"}
        raise Busy(
            f"the schema registry at {response.summary}; check "
            f"{remedy.get(response.status, 'registry.url, and that the registry is running')}",
            after=response.retry_after,
        )

    async def _send(self, url: URL, body: Any) -> Response:
        client = Client(self._settings.url, self._settings, self._policy)
        try:
            if body is None:
                return await client.request("GET", url)
            headers = {"Content-Type": _MEDIA_TYPE}
            return await client.request("POST", url, msgspec.json.encode(body), headers)
        except Forbidden:
            raise
        except Busy as error:
            raise Busy(f"the schema registry is unavailable: {error}") from None
        finally:
            await client.aclose()
