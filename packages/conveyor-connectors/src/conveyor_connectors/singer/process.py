"""Runs a tap as a child process, in the worker's process group so that it dies with the host."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import AsyncGenerator, Mapping
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from conveyor_connectors.policy import Policy
from conveyor_connectors.shared.processes import clean_environment, exit_text
from conveyor_connectors.singer.settings import SourceSettings
from conveyor_sdk import Busy, Reject
from conveyor_sdk.process.redaction import redacted

LINE_BYTES_MAX = 32 << 20
RETRY_S = 30.0
STOP_S = 2.0

_log = logging.getLogger("conveyor_connectors.singer")


async def tap_lines(
    config: SourceSettings, policy: Policy, files: Mapping[str, bytes], *flags: str
) -> AsyncGenerator[bytes, None]:
    """Run the tap, and yield the lines of its output. Closing the generator stops the tap.

    Args:
        config: The stage's config.
        policy: The host's policy.
        files: The contents of the files to pass besides `--config`, by option.
        flags: Further arguments.

    Raises:
        Busy: The tap cannot start, fails or hangs.
        Reject: A line is too long.
    """
    command, loop = [*policy.command(config.tap), *flags], asyncio.get_running_loop()
    with TemporaryDirectory(prefix="conveyor-tap-") as private:
        try:
            for option, content in {"config": config.tap_config(), **files}.items():
                path = Path(private, f"{option}.json")
                await asyncio.to_thread(path.write_bytes, content)
                command += [f"--{option}", str(path)]
            # Only the transport can close pipes that a child of the tap keeps open.
            transport, protocol = await loop.subprocess_exec(
                lambda: asyncio.subprocess.SubprocessStreamProtocol(LINE_BYTES_MAX, loop),
                *command,
                stdin=asyncio.subprocess.DEVNULL,
                cwd=private if config.directory is None else policy.readable(config.directory),
                env=_environment(policy, private),
            )
        except OSError as error:
            raise Busy(
                f"cannot start {config.tap}: {error}; check `directory`, and `commands` in the "
                "connector host's policy",
                after=RETRY_S,
            ) from None
        tap = _Tap(config, asyncio.subprocess.Process(transport, protocol, loop))
        try:
            while line := await tap.line():
                yield line
        finally:
            try:
                await tap.stop()
            finally:
                transport.close()


def _environment(policy: Policy, home: str) -> dict[str, str]:
    """Leave out Python's variables, which would mix the host's packages with the tap's."""
    kept = {k: v for k, v in clean_environment(policy).items() if not k.startswith("PYTHON")}
    kept |= {"PYTHONUNBUFFERED": "1", "PYTHONUTF8": "1"}
    return kept if policy.cloud_identity else kept | {"HOME": home}


class _Tap:
    """A running tap. Its log is read continuously, because a full pipe would block it."""

    def __init__(self, config: SourceSettings, process: asyncio.subprocess.Process) -> None:
        self._name, self._timeout_s = config.tap, config.idle_timeout_ms / 1000
        self._process = process
        self._last_logged: deque[str] = deque(maxlen=3)
        self._logging = asyncio.create_task(self._forward_log())

    async def line(self) -> bytes:
        """Return the next line, or nothing once the tap has succeeded."""
        assert self._process.stdout is not None
        try:
            async with asyncio.timeout(self._timeout_s):
                line = await self._process.stdout.readline()
                if line.endswith(b"\n") or not (status := await self._process.wait()):
                    return line
                await self._logging
            problem = exit_text(status)
        except TimeoutError:
            problem = f"sent nothing for {self._timeout_s:g} s (`idleTimeout`)"
        except ValueError:
            raise Reject(
                f"{self._name} sent a message of more than {LINE_BYTES_MAX >> 20} MiB; leave its "
                "stream out of `streams`"
            ) from None
        log = " | ".join(self._last_logged) or "its log is empty"
        raise Busy(f"{self._name} {problem}: {log}", after=RETRY_S)

    async def stop(self) -> None:
        self._logging.cancel()
        for end in (self._process.terminate, self._process.kill):
            with suppress(ProcessLookupError, TimeoutError):
                end()
                await asyncio.wait_for(self._process.wait(), STOP_S)

    async def _forward_log(self) -> None:
        assert self._process.stderr is not None
        while not self._process.stderr.at_eof():
            with suppress(ValueError):  # The line is too long.
                line = await self._process.stderr.readline()
                if text := redacted(line.decode(errors="replace")).strip():
                    _log.info("%s: %.4000s", self._name, text)
                    self._last_logged.append(text[-300:])
