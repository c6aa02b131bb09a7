"""The clients reject bad arguments with typed errors, before they contact a router."""

from __future__ import annotations

import inspect
import socket
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from conveyor_operations import (
    AsyncClient,
    Client,
    MissingError,
    PipelineRef,
    RejectedError,
    UnavailableError,
)


@pytest.fixture
def client(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """A client without a certificate, for a reserved address on which nothing listens."""
    monkeypatch.setenv("CONVEYOR_IDENTITY", str(tmp_path))
    monkeypatch.chdir(tmp_path)
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield Client(f"127.0.0.1:{reserved.getsockname()[1]}", timeout=0.1)


def test_both_clients_have_the_same_methods() -> None:
    def methods(kind: type) -> dict[str, inspect.Signature]:
        return {name: inspect.signature(one) for name, one in vars(kind).items() if name[0] != "_"}

    assert methods(Client) == methods(AsyncClient)


def test_a_name_may_include_its_namespace() -> None:
    assert PipelineRef.parse("shop") == PipelineRef("default", "shop")
    assert str(PipelineRef.parse("eu/shop")) == "eu/shop"


@pytest.mark.parametrize(
    ("call", "words"),
    [
        (lambda _: Client("no port"), "no port"),
        (lambda client: client.pause("a/b/c"), "not a valid name"),
        (lambda client: client.why(""), "not a valid name"),
        (lambda client: client.status("a/b", namespace="c"), "not in namespace"),
        (lambda client: client.apply("absent.yaml"), "absent.yaml"),
        (lambda client: client.redrive("shop", letters=["17"]), "NUMBER@SIDECAR"),
        (lambda client: client.redrive("shop", rate=0), "must be positive"),
        (lambda client: next(client.tap("shop", limit=0)), "at least 1"),
        (lambda client: client.checkpoint("shop", to="one.checkpoint", keep=2), "a directory"),
        (lambda client: client.checkpoint("shop", keep=0), "at least 1"),
        (lambda client: client.switch("shop.yaml", watch=0), "must be positive"),
    ],
)
def test_bad_arguments_are_rejected(
    client: Client, call: Callable[[Client], object], words: str
) -> None:
    with pytest.raises(RejectedError, match=words):
        call(client)


def test_a_checkpoint_must_exist_and_be_intact(client: Client) -> None:
    with pytest.raises(MissingError):
        client.restore("shop.checkpoint")
    Path("shop.checkpoint").write_text("not a checkpoint")
    with pytest.raises(RejectedError):
        client.restore("shop.checkpoint")


def test_an_unreachable_router_is_an_error_except_for_doctor(client: Client) -> None:
    with pytest.raises(UnavailableError):
        client.status()
    with pytest.raises(UnavailableError):
        client.pause("shop")
    assert client.doctor().has_errors


@pytest.mark.asyncio
async def test_the_blocking_client_points_to_the_other_in_an_event_loop(client: Client) -> None:
    with pytest.raises(RuntimeError, match="use AsyncClient"):
        client.status()
