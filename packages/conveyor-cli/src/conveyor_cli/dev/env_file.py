"""Read a project's `.env` file with python-dotenv, and reject the lines that it would skip."""

from __future__ import annotations

import codecs
import io
import os
import re
from collections.abc import Mapping
from pathlib import Path

from dotenv.parser import parse_stream
from dotenv.variables import Variable, parse_variables

from conveyor_cli.dev.project import ProjectError, near

NAME = ".env"
BYTES_MAX = 1 << 20

_KEY = re.compile(r"[\w.-]+", re.ASCII)


def read_env(directory: Path, environ: Mapping[str, str] = os.environ) -> dict[str, str]:
    """Return the variables in a project's `.env`, if it has one. `${NAME}` prefers `environ`.

    Raises:
        ProjectError: The file is unreadable or invalid. The message never contains a value.
    """
    file = directory / NAME
    if not (file.is_file() or file.is_symlink()) or file.is_dir():  # A virtual environment.
        return {}
    found: dict[str, str] = {}
    for key, value, (text, line), is_invalid in parse_stream(io.StringIO(_text(file), None)):
        blank_lines = text[: len(text) - len(text.lstrip())].count("\n")
        place = f"{near(file)}:{line + blank_lines}"
        if is_invalid or "\0" in text or (key is not None and not _KEY.fullmatch(key)):
            raise ProjectError(f"{place}: expected NAME=value; check the name and the quotes")
        if key is not None and value is not None:
            is_literal = text.partition("=")[2].lstrip().startswith("'")
            found[key] = value if is_literal else _expanded(value, {**found, **environ}, place)
    return found


def load_env(directory: Path) -> None:
    """Add the variables of a project's `.env` to this process's environment, which wins."""
    for name, value in read_env(directory).items():
        os.environ.setdefault(name, value)


def _expanded(value: str, known: Mapping[str, str], place: str) -> str:
    parts = list(parse_variables(value))
    for part in parts:
        if isinstance(part, Variable) and part.default is None and part.name not in known:
            raise ProjectError(
                f"{place}: the value refers to a variable that is not set; set it, write "
                "${NAME:-default}, or put the value in single quotes"
            )
    return "".join(part.resolve(known) for part in parts)


def _text(file: Path) -> str:
    try:
        with file.open("rb") as opened:
            data = opened.read(BYTES_MAX + 1)
        if len(data) > BYTES_MAX:
            raise ProjectError(f"{near(file)} is larger than 1 MiB; move large values to files")
        is_utf16 = data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
        # Processes receive UTF-8 even in an ASCII locale, such as cron's.
        return os.fsdecode(data.decode("utf-16" if is_utf16 else "utf-8-sig").encode())
    except OSError as error:
        raise ProjectError(f"cannot read {near(file)}: {error.strerror}") from None
    except UnicodeDecodeError as error:
        line = error.object.count(b"\n", 0, error.start) + 1
        raise ProjectError(f"{near(file)}:{line}: invalid text; save the file as UTF-8") from None
