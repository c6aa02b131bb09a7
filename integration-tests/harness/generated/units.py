"""Stand-ins for `sudo` and `systemctl` that keep a systemd deployment below the directory `$ROOT`.

`systemctl` follows the units' dependencies, commands, variables and credentials. It does not apply
their users or sandboxing, and it does not restart a process.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import time
from collections import defaultdict
from contextlib import suppress
from pathlib import Path


def stand_ins(root: Path) -> dict[str, str]:
    """Create the commands, and return the variables of a shell that uses them."""
    programs = Path(sys.executable).parent
    this = f"exec {sys.executable} {__file__}"
    scripts = {
        "sudo": f'{this} sudo "$@"',
        "systemctl": f'{this} systemctl "$@"',
        "runuser": 'shift 3; exec "$@"',
        "systemd-sysusers": f'exec {shutil.which("systemd-sysusers")} --root={root} "$@"',
        "systemd-tmpfiles": f'exec {shutil.which("systemd-tmpfiles")} --root={root} "$@"',
        # `python -m venv --clear DIRECTORY`, with the programs under test and an idle pip.
        "venv": f'mkdir -p "$4/bin"; ln -s {programs}/conveyor* "$4/bin"; '
        'ln -s /bin/true "$4/bin/python"',
    }
    for directory in ("bin", "etc/systemd/system", "active"):
        (root / directory).mkdir(parents=True)
    for name, script in scripts.items():
        (root / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (root / "bin" / name).chmod(0o755)
    path = f"{root}/bin:{programs}:{os.environ['PATH']}"
    return {"ROOT": str(root), "PATH": path, "PYTHON": "venv", "CONVEYOR_IDENTITY": f"{root}/login"}


def sudo(root: Path, *words: str) -> None:
    """Run a command, or a copy of the installation script, with its paths moved."""

    def moved(text: str) -> str:
        return re.sub(r"(?<![\w/])/(?=(etc|opt|run|var/lib)/)", f"{root}/", text)

    command = list(map(moved, words))
    if words[0] == "sh":
        shutil.rmtree(root / "copy", ignore_errors=True)
        copy = shutil.copytree(Path(words[1]).parent, root / "copy")
        for file in (copy / "install.sh", copy / "migrate", *copy.glob("units/*")):
            file.write_text(moved(file.read_text()))
        command[1] = str(copy / "install.sh")
    sys.exit(subprocess.call(command))


def systemctl(root: Path, verb: str, *units: str) -> None:
    """Start or stop units, or print whether one is active."""
    if verb == "start":
        for unit in units:
            _start(root, unit if "." in unit else f"{unit}.service")
    elif verb == "stop":
        for unit in reversed(units):
            stop(root / "active" / unit, signal.SIGTERM)
    elif verb == "is-active":
        print("active" if (root / "active" / units[0]).exists() else "inactive")


def stop(record: Path, how: signal.Signals) -> None:
    """Signal the process in a file of `active`, and wait until it has exited."""
    with suppress(FileNotFoundError, ProcessLookupError):
        pid = record.read_text()
        # The PID of a unit that has exited may have been reused.
        if pid and bytes(record.parents[1]) in Path(f"/proc/{pid}/cmdline").read_bytes():
            os.kill(int(pid), how)
            while Path(f"/proc/{pid}/cmdline").read_bytes():
                time.sleep(0.1)
    record.unlink(missing_ok=True)


def _start(root: Path, name: str) -> None:
    file, record = root / "etc/systemd/system" / name, root / "active" / name
    if record.exists() or not file.exists():
        return
    unit: dict[str, list[str]] = defaultdict(list)
    credentials = root / "credentials" / name
    for key, value in _assignments(file):
        unit[key] += shlex.split(value.replace("%d", str(credentials)))
    for other in (*unit["Requires"], *unit["Wants"]):
        _start(root, other)
    if name.endswith(".target"):
        record.touch()
        return
    for path in (*unit["ReadWritePaths"], *unit["InaccessiblePaths"]):
        assert Path(path).exists(), f"{name} needs {path}"
    credentials.mkdir(parents=True, exist_ok=True)
    for credential, source in (one.split(":") for one in unit["LoadCredential"]):
        shutil.copy(source, credentials / credential)
    variables = dict(one.split("=", 1) for one in unit["Environment"])
    variables |= _assignments(Path(*unit["EnvironmentFile"]))
    with (root / f"{name}.log").open("ab") as log:
        process = subprocess.Popen(
            unit["ExecStart"],
            cwd=Path(*unit["WorkingDirectory"]),
            env=variables,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
        )
    if unit["Type"] != ["oneshot"]:
        record.write_text(str(process.pid))
    elif process.wait():
        sys.exit(f"{name} failed:\n{Path(log.name).read_text()}")
    record.touch()


def _assignments(file: Path) -> list[tuple[str, str]]:
    return re.findall(r"^(\w+)=(.*)", file.read_text(), re.MULTILINE)


if __name__ == "__main__":
    (sudo if sys.argv[1] == "sudo" else systemctl)(Path(os.environ["ROOT"]), *sys.argv[2:])
