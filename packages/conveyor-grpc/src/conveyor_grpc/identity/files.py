"""The identity directory of a process or user.

- `certificate.pem`: the certificate, which is renewed often.
- `key.pem`: its private key, which does not change.
- `authorities.pem`: the trusted CAs.
- `authority-key.pem`: the CA's private key, on routers only.
- `cluster.json`: the trust domain and the routers' addresses.

Private keys are readable only by their owner from the moment they are created, and files are
replaced atomically. The key is written first, so a crash never leaves a certificate without its
key.
"""

from __future__ import annotations

import contextlib
import json
import logging
import os
import stat
from dataclasses import asdict, dataclass
from pathlib import Path

_log = logging.getLogger(__name__)

_CLUSTER = "cluster.json"
_OF_OTHERS = stat.S_IRWXG | stat.S_IRWXO


@dataclass(frozen=True, slots=True)
class IdentityFiles:
    """The paths of an identity. `authority_key` is None if it cannot issue certificates."""

    certificate: Path
    key: Path
    authorities: Path
    authority_key: Path | None = None

    @classmethod
    def within(cls, folder: Path) -> IdentityFiles:
        """Return the standard file names in a directory."""
        return cls(
            folder / "certificate.pem",
            folder / "key.pem",
            folder / "authorities.pem",
            folder / "authority-key.pem",
        )

    @property
    def complete(self) -> bool:
        """Whether the certificate, key and CA files all exist."""
        return all(path.is_file() for path in (self.certificate, self.key, self.authorities))


@dataclass(frozen=True, slots=True)
class Cluster:
    """The cluster that an identity belongs to."""

    trust_domain: str
    routers: tuple[str, ...]
    """The routers' client addresses."""

    @classmethod
    def read(cls, folder: Path) -> Cluster:
        """Read `cluster.json` from an identity directory.

        Raises:
            OSError: The file cannot be read.
            ValueError: The file is corrupt.
        """
        found = json.loads((folder / _CLUSTER).read_text())
        try:
            return cls(str(found["trust_domain"]), tuple(map(str, found["routers"])))
        except (KeyError, TypeError) as error:
            raise ValueError(f"{folder / _CLUSTER} is damaged: {error!r}") from error

    def write(self, folder: Path) -> None:
        """Write `cluster.json` to an identity directory.

        Raises:
            OSError: The directory is not writable.
        """
        write_whole(folder / _CLUSTER, json.dumps(asdict(self), indent=2).encode() + b"\n")


def keep_private(path: Path) -> str:
    """Ensure that other users cannot read a key or write to a key directory.

    If this user owns the path, its permissions are fixed with a warning. Otherwise, as on a mounted
    volume, group access is tolerated.

    Returns:
        Why the path must not be used, or "" if it is safe or does not exist.
    """
    try:
        status = path.stat()
    except OSError:
        return ""
    mode = stat.S_IMODE(status.st_mode)
    if not mode & _OF_OTHERS:
        return ""
    if status.st_uid == os.geteuid():
        with contextlib.suppress(OSError):  # The volume may be read-only.
            path.chmod(mode & ~_OF_OTHERS)
            _log.warning(
                "%s was accessible to other users (mode %o); restricted it to its owner", path, mode
            )
            return ""
    if mode & stat.S_IRWXO:
        return (
            f"{path} is accessible to all users (mode {mode:o}); restrict it with `chmod go= "
            f"{path}`, or for a Kubernetes volume set defaultMode: 0440 and fsGroup"
        )
    return ""


def make_private(folder: Path) -> None:
    """Create a directory and any missing parents, accessible only to their owner.

    Raises:
        OSError: A directory cannot be created.
    """
    for missing in reversed([one for one in (folder, *folder.parents) if not one.exists()]):
        missing.mkdir(mode=0o700, exist_ok=True)


def write_whole(path: Path, content: bytes, *, private: bool = False) -> None:
    """Replace a file atomically and durably. A `private` file is readable only by its owner.

    Raises:
        OSError: The directory is not writable.
    """
    make_private(path.parent)
    temporary = path.with_name(f".{path.name}.new")
    temporary.unlink(missing_ok=True)
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    descriptor = os.open(temporary, flags, 0o600 if private else 0o644)
    with os.fdopen(descriptor, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    temporary.replace(path)
    folder = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)
