"""The settings of the `nats` source and sink."""

from __future__ import annotations

import re
from typing import Annotated, Literal, Self

from pydantic import AfterValidator, model_validator

from conveyor_connectors.fields import Flag, Mark, Secret
from conveyor_connectors.shared.queues.settings import (
    Address,
    Format,
    Start,
    TlsSettings,
    parse_url,
)
from conveyor_connectors.shared.queues.templates import Template

REQUIRES = ("nats",)
_TOKEN = r"[^\s.*>]+"  # noqa: S105 - a part of a subject


def _addresses(url: str) -> list[Address]:
    found = [parse_url(one, {"nats": 4222, "tls": 4222}) for one in url.split(",")]
    if any(one.path or one.scheme != found[0].scheme for one in found):
        raise ValueError("the URLs must have the same scheme and no path")
    return found


def _check_url(url: str) -> str:
    _addresses(url)
    return url


def _check_name(name: str) -> str:
    if not re.fullmatch(r"[^\s.*>/\\]{1,255}", name):
        raise ValueError("a name has 1 to 255 characters, without spaces, dots, slashes, * or >")
    return name


def _check_filter(subject: str) -> str:
    if not re.fullmatch(rf"(({_TOKEN}|\*)\.)*({_TOKEN}|\*|>)", subject):
        raise ValueError("expected a subject such as orders.eu, orders.*.paid or orders.>")
    return subject


def subject_template(subject: str) -> Template:
    """Return a template whose fields cannot add a token, a wildcard or a system prefix."""
    return Template(subject, " .*>$")


def _check_template(subject: str) -> str:
    if not re.fullmatch(rf"({_TOKEN}\.)*{_TOKEN}", subject_template(subject).filled_with("x")):
        raise ValueError("expected a subject without wildcards, such as orders.{region}")
    return subject


Name = Annotated[str, AfterValidator(_check_name)]
SubjectFilter = Annotated[str, AfterValidator(_check_filter)]
SubjectTemplate = Annotated[str, AfterValidator(_check_template)]


class NatsSettings(TlsSettings):
    """How to connect to NATS."""

    url: Annotated[str, AfterValidator(_check_url), Mark.ADDRESS]
    """The server, as `nats://HOST:PORT`, or several separated by commas. The scheme `tls` selects
    TLS. Other servers that the cluster advertises are not used.
    """
    username: str | None = None
    """The user name."""
    password: Secret | None = None
    """The user's password."""
    token: Secret | None = None
    """An authentication token."""
    credentials: Secret | None = None
    """The contents of a `.creds` file, such as `${file:user.creds}`, or an NKey seed. It needs
    the package `nkeys`.
    """
    format: Format = "json"
    """The format of the messages. `raw` accepts any bytes."""

    @model_validator(mode="after")
    def _check_login(self) -> Self:
        if (self.username is None) != (self.password is None):
            raise ValueError("give username and password together")
        if sum(one is not None for one in (self.password, self.token, self.credentials)) > 1:
            raise ValueError("give only one of password, token and credentials")
        return self

    @property
    def addresses(self) -> list[Address]:
        """The servers of `url`."""
        return _addresses(self.url)


class SourceSettings(NatsSettings):
    """The settings of the `nats` source."""

    stream: Annotated[Name, Mark.ORIGIN]
    """The stream to read."""
    subject: Annotated[SubjectFilter | None, Mark.ORIGIN] = None
    """Read only the messages with this subject, which may contain the wildcards `*` and `>`."""
    consumer: Annotated[Name | None, Mark.ORIGIN] = None
    """The name of a durable pull consumer, which the source creates if needed. A stream with
    work-queue or interest retention requires it.
    """
    start: Start = "earliest"
    """Where the first run begins: `earliest`, `latest`, or a time like `2026-01-31T12:00:00Z`."""
    watch: Flag = True
    """Whether to wait for new messages. If false, the source finishes at the stream's end."""
    trimmed: Literal["stop", "skip"] = "stop"
    """What to do if the stream's limits or a purge have removed unread messages. `skip` logs a
    warning and continues. It does not apply with `consumer`.
    """

    @model_validator(mode="after")
    def _check_consumer(self) -> Self:
        if self.consumer is not None and not self.watch:
            raise ValueError("a durable consumer has no end; remove consumer or watch: false")
        return self


class SinkSettings(NatsSettings):
    """The settings of the `nats` sink."""

    subject: SubjectTemplate
    """The subject to publish to. `{FIELD}` stands for a top-level field of the record."""
