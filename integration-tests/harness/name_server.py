"""A DNS server like that of a pod, with the cluster's search domains.

    with name_server(hosts, {"conveyor-router.etl.svc.cluster.local": "10.77.0.1"}):
        ...     # processes started on `hosts` use it

It serves IPv4 addresses, and responds to unknown names with NXDOMAIN.
"""

from __future__ import annotations

import socket
import struct
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from harness.namespaces import Host

_FILES = Path("/etc/netns")
_A, _ANSWER, _UNKNOWN = 1, 0x8180, 0x8183


@contextmanager
def name_server(
    hosts: Sequence[Host], names: Mapping[str, str], *, namespace: str = "default"
) -> Iterator[None]:
    """Serve names on the first host, for pods of a namespace on all of them."""
    domains = f"{namespace}.svc.cluster.local svc.cluster.local cluster.local"
    for host in hosts:
        lines = f"nameserver {hosts[0].address}\nsearch {domains}\noptions ndots:5\n"
        folder = _FILES / host.name
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "resolv.conf").write_text(lines)
        # Hide this machine's own host names.
        (folder / "hosts").write_text("127.0.0.1 localhost\n")

    def listen() -> socket.socket:
        found = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        found.bind((hosts[0].address, 53))
        return found

    listening = hosts[0].within(listen)
    thread = threading.Thread(target=_serve, args=(listening, names))
    thread.start()
    try:
        yield
    finally:
        hosts[0].within(lambda: _wake(hosts[0].address))
        thread.join()
        listening.close()


def _wake(address: str) -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as last:
        last.sendto(b"", (address, 53))


def _serve(listening: socket.socket, names: Mapping[str, str]) -> None:
    while True:
        question, sender = listening.recvfrom(1500)
        if not question:
            return
        listening.sendto(answer(question, names), sender)


def answer(question: bytes, names: Mapping[str, str]) -> bytes:
    """Return the response to a query for one name (RFC 1035, section 4)."""
    labels, at = [], 12
    while length := question[at]:
        labels.append(question[at + 1 : at + 1 + length].decode().lower())
        at += 1 + length
    (kind,) = struct.unpack_from("!H", question, at + 1)
    asked = question[12 : at + 5]
    address = names.get(".".join(labels))
    found = address is not None and kind == _A
    code = _ANSWER if address is not None else _UNKNOWN
    head = question[:2] + struct.pack("!5H", code, 1, int(found), 0, 0)
    if not found or address is None:
        return head + asked
    # The name again, as a pointer to the question; class IN, for five seconds, four bytes.
    return head + asked + struct.pack("!3HIH", 0xC00C, _A, 1, 5, 4) + socket.inet_aton(address)
