"""Reads secrets from variables, and from files in one directory such as a Kubernetes volume."""

from __future__ import annotations

import os
import stat
from pathlib import Path

from conveyor_registry.model.secret_references import Reference

FILE_BYTES_MAX = 64 << 10


class NoSecretError(Exception):
    """A secret has no value; the message gives the operator the reason."""


def read_reference(reference: Reference, folder: Path | None, process: str) -> str:
    """Return the value of a secret reference.

    Args:
        reference: The variable or file.
        folder: The secrets directory, if one is configured.
        process: What to call the current process in a message, such as `the sidecar`.

    Raises:
        NoSecretError: The secret has no value.
    """
    if reference.kind == "file":
        if folder is None:
            raise NoSecretError("CONVEYOR_SECRETS_DIR is not set")
        return read_secret(folder, reference.name)
    value = os.environ.get(reference.name)
    if value is None:
        raise NoSecretError(f"the variable is not set in {process}'s environment")
    try:
        value.encode()
    except UnicodeEncodeError:
        raise NoSecretError("the variable is not UTF-8") from None
    return value


def read_secret(folder: Path, name: str) -> str:
    """Return the text of a secret file, without a trailing line ending.

    Symlinks are followed as long as they stay inside the directory, because Kubernetes updates
    mounted secrets by swapping one.

    Args:
        folder: The secrets directory.
        name: A path relative to it.

    Raises:
        NoSecretError: The file is missing, unreadable or invalid.
    """
    try:
        top = folder.resolve(strict=True)
        path = (top / name).resolve(strict=True)
        if not path.is_relative_to(top):
            raise NoSecretError(f"the path resolves to a location outside {folder}")
        with open(path, "rb", opener=_open_at_once) as file:
            if not stat.S_ISREG(os.fstat(file.fileno()).st_mode):
                raise NoSecretError(f"the path in {folder} is not a regular file")
            data = file.read(FILE_BYTES_MAX + 1)
    except (OSError, ValueError, RuntimeError) as error:  # RuntimeError means a symlink loop.
        reason = error.strerror if isinstance(error, OSError) else None
        raise NoSecretError(f"{reason or 'cannot read the file'} in {folder}") from None
    if not data:
        raise NoSecretError(f"the file in {folder} is empty")
    if len(data) > FILE_BYTES_MAX:
        raise NoSecretError(f"the file in {folder} is larger than {FILE_BYTES_MAX >> 10} KiB")
    try:
        return data.decode().removesuffix("\n").removesuffix("\r")
    except UnicodeDecodeError:
        raise NoSecretError(f"the file in {folder} is not UTF-8") from None


def _open_at_once(path: str, flags: int) -> int:
    """Open a path without following a symlink or blocking on a FIFO."""
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)
