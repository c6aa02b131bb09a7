"""The policy of a connector host: which connectors, paths and addresses manifests may use.

Anyone who may apply a manifest in a namespace controls its hosts, so the operator who starts a host
sets its limits, and no manifest can widen them. Anything that the policy does not list is denied.

A driver may resolve a name again after the check, and a Kafka broker advertises other brokers. The
firm boundary is therefore the operating system's: file permissions and a network policy.
"""

from __future__ import annotations

import ipaddress
import shlex
import socket
from fnmatch import fnmatchcase
from pathlib import Path

from pydantic import Field, field_validator

from conveyor_registry.model.addresses import reason_against
from conveyor_registry.model.policies import ManifestPart
from conveyor_registry.model.units import Flag
from conveyor_sdk.errors import Busy

RETRY_S = 5.0


class Forbidden(Busy):
    """The host's policy does not allow a path or address. Records wait until that is fixed."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason, after=RETRY_S)


class Policy(ManifestPart):
    """What the connectors of one host may access."""

    connectors: tuple[str, ...] = ()
    """Names of the connector types that the host offers, or `*` for all installed types."""
    read: tuple[str, ...] = ()
    """Directories, files and `s3://` prefixes that connectors may read."""
    write: tuple[str, ...] = ()
    """Directories, files and `s3://` prefixes that connectors may read and write."""
    connect: tuple[str, ...] = ()
    """Addresses that connectors may connect to, as `HOST:PORT`, where `*` matches any characters.
    An address on the host's own machine needs an entry with `localhost` or a loopback address.
    """
    listen: tuple[str, ...] = ()
    """Addresses that connectors may listen on, as `HOST:PORT`, where `*` matches any characters."""
    commands: dict[str, str] = Field(default_factory=dict)
    """Programs that connectors may run, such as Singer taps: a command line for each name. It is
    split into words without a shell. The policy does not limit what a program accesses.
    """
    cloud_identity: Flag = False
    """Whether connectors may use the machine's own cloud credentials, such as an instance role."""

    @field_validator("connect", "listen")
    @classmethod
    def _check_addresses(cls, entries: tuple[str, ...]) -> tuple[str, ...]:
        for entry in entries:
            host, port = _split(entry)
            if not host or not (port == "*" or port.isdecimal()):
                raise ValueError(f"{entry!r} is not HOST:PORT; write it like db:5432 or db:*")
        return entries

    @field_validator("commands")
    @classmethod
    def _check_commands(cls, commands: dict[str, str]) -> dict[str, str]:
        for name, line in commands.items():
            if not shlex.split(line):
                raise ValueError(f"the command {name!r} is empty; write the path of its program")
        return commands

    def command(self, name: str) -> list[str]:
        """Return the program and arguments of a command. A relative path is made absolute.

        Raises:
            Forbidden: It is not in `commands`.
        """
        if name not in self.commands:
            raise Forbidden(_denied(f"run {name}", "commands"))
        program, *arguments = shlex.split(self.commands[name])
        return [str(Path(program).absolute()) if "/" in program else program, *arguments]

    def offers(self, name: str) -> bool:
        """Return whether the host may run a connector type."""
        return "*" in self.connectors or name in self.connectors

    def readable(self, path: str | Path) -> Path:
        """Return the absolute path, with symbolic links resolved, if it may be read.

        Raises:
            Forbidden: It is outside `read` and `write`.
        """
        return _inside(path, (*self.read, *self.write), "read")

    def writable(self, path: str | Path) -> Path:
        """Return the absolute path, with symbolic links resolved, if it may be written.

        Raises:
            Forbidden: It is outside `write`.
        """
        return _inside(path, self.write, "write")

    def check_objects(self, url: str, *, write: bool = False) -> None:
        """Check that the objects at or below a URL such as `s3://bucket/prefix` may be accessed.

        Raises:
            Forbidden: The URL is outside the policy, or contains `.` or `..` as a segment.
        """
        key = "write" if write else "read"
        prefixes = [one for one in (*self.write, *(() if write else self.read)) if "://" in one]
        is_plain = not {".", ".."} & set(url.split("/"))
        if not is_plain or not any(f"{url}/".startswith(_as_directory(one)) for one in prefixes):
            raise Forbidden(_denied(f"{key} {url}", key))

    def addresses(self, host: str, port: int) -> list[str]:
        """Resolve a host name, and return the IP addresses that may be connected to. It blocks.

        Raises:
            Forbidden: The address is not in `connect`, or resolves only to addresses that are
                never allowed, such as link-local ones.
            Busy: The name cannot be resolved.
        """
        host = host.strip("[]").removesuffix(".").lower()
        self.check_connect(host, port)
        try:
            found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as error:
            raise Busy(f"cannot resolve {host}: {error}; check the host name") from None
        reasons = {str(one[0]): self._reason_against(str(one[0]), port) for *_, one in found}
        if allowed := [address for address, reason in reasons.items() if not reason]:
            return allowed
        address, reason = next(iter(reasons.items()))
        raise Forbidden(f"not connecting to {host}, which resolves to {address}: {reason}")

    def check_connect(self, host: str, port: int) -> None:
        """Check an address as it is written, without resolving it. `addresses` includes this.

        Raises:
            Forbidden: The address is not in `connect`, or is never allowed.
        """
        host = host.strip("[]").removesuffix(".").lower()
        if not _listed(self.connect, host, port):
            raise Forbidden(_denied(f"connect to {host}:{port}", "connect"))
        if reason := self._reason_against(host, port):
            raise Forbidden(f"not connecting to {host}: {reason}")

    def check_listen(self, host: str, port: int) -> None:
        """Check that a connector may listen on an address.

        Raises:
            Forbidden: The address is not in `listen`.
        """
        if not _listed(self.listen, host.strip("[]").lower(), port):
            raise Forbidden(_denied(f"listen on {host}:{port}", "listen"))

    def _reason_against(self, host: str, port: int) -> str:
        if _is_loopback(host):
            local = [entry for entry in self.connect if _is_loopback(_split(entry)[0])]
            if not any(fnmatchcase(str(port), _split(entry)[1]) for entry in local):
                return f"it is the host's own machine; add localhost:{port} to `connect`"
            return ""
        return reason_against(host)


def _inside(path: str | Path, roots: tuple[str, ...], key: str) -> Path:
    try:
        real = Path(path).resolve()
    except (OSError, RuntimeError, ValueError) as error:  # A loop of links, or a NUL character.
        raise Forbidden(f"cannot resolve the path {str(path)!r}: {error}") from None
    if not any(real.is_relative_to(Path(root).resolve()) for root in roots if "://" not in root):
        raise Forbidden(_denied(f"{key} {real}", key))
    return real


def _as_directory(prefix: str) -> str:
    return prefix if prefix.endswith("/") else f"{prefix}/"


def _denied(action: str, key: str) -> str:
    return (
        f"the connector host's policy does not allow it to {action}; correct the manifest, or ask "
        f"the host's operator to extend `{key}`"
    )


def _split(entry: str) -> tuple[str, str]:
    host, _, port = entry.rpartition(":")
    return host.strip("[]").lower(), port


def _listed(entries: tuple[str, ...], host: str, port: int) -> bool:
    return any(
        (fnmatchcase(host, name) or (name == "localhost" and _is_loopback(host)))
        and fnmatchcase(str(port), number)
        for name, number in map(_split, entries)
    )


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
