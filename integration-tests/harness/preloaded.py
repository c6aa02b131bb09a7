"""Compile small `LD_PRELOAD` libraries that intercept a process's system calls."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path


def compiled(folder: Path, name: str, source: str) -> Path | str:
    """Compile C code to `folder/name.so`; return the path, or the reason for failure."""
    compiler = next(filter(None, map(shutil.which, ("cc", "gcc", "clang"))), None)
    if compiler is None:
        return f"{name} needs a C compiler"
    file, library = folder / f"{name}.c", folder / f"{name}.so"
    file.write_text(source)
    words = [compiler, "-O2", "-shared", "-fPIC", "-o", str(library), str(file)]
    done = subprocess.run(words, capture_output=True, text=True, check=False)
    if done.returncode:
        return f"{name} needs a working C compiler: {done.stderr.strip()[-200:]}"
    return library
