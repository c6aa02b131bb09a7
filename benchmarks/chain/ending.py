"""Stop a benchmark's child processes when the benchmark is terminated."""

from __future__ import annotations

import signal
import sys


def ends_in_order() -> None:
    """Handle SIGTERM (sent by `timeout`) like Ctrl-C, so that cleanup code runs."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
