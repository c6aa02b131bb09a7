"""A preloaded library that shifts one process's wall clock, as a bad NTP server would.

The monotonic clock is unaffected. Tools that change the speed of clocks make Python's sleeps hang,
so this library only adds an offset, which it reads from a file on each call. Requires a C compiler.
"""

from __future__ import annotations

import os
import struct
import subprocess
import sys
from pathlib import Path

from harness.preloaded import compiled

_SOURCE = r"""
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <sys/time.h>
#include <time.h>
#include <unistd.h>

static volatile int64_t *offset;

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("WALL_CLOCK_OFFSET_FILE");
    int file = path ? open(path, O_RDONLY) : -1;
    if (file < 0) return;
    void *at = mmap(0, sizeof(int64_t), PROT_READ, MAP_SHARED, file, 0);
    if (at != MAP_FAILED) offset = at;
    close(file);
}

int clock_gettime(clockid_t clock, struct timespec *now) {
    int result = syscall(SYS_clock_gettime, clock, now);
    if (result == 0 && offset && (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE)) {
        int64_t whole = now->tv_sec * 1000000000LL + now->tv_nsec + *offset;
        now->tv_sec = whole / 1000000000LL;
        now->tv_nsec = whole % 1000000000LL;
    }
    return result;
}

int gettimeofday(struct timeval *restrict now, void *restrict zone) {
    struct timespec exact;
    int result = clock_gettime(CLOCK_REALTIME, &exact);
    now->tv_sec = exact.tv_sec;
    now->tv_usec = exact.tv_nsec / 1000;
    return result;
}

time_t time(time_t *where) {
    struct timespec exact;
    clock_gettime(CLOCK_REALTIME, &exact);
    if (where) *where = exact.tv_sec;
    return exact.tv_sec;
}
"""


class WallClock:
    """The wall clock of one process, which must be started with `environment`."""

    def __init__(self, library: Path, file: Path) -> None:
        self._file = file
        self.environment = {"LD_PRELOAD": str(library), "WALL_CLOCK_OFFSET_FILE": str(file)}
        self.shift(0)

    def shift(self, seconds: float) -> None:
        """Set the clock's offset from the real time."""
        with self._file.open("r+b" if self._file.exists() else "wb") as file:
            file.write(struct.pack("=q", int(seconds * 1e9)))


def build(folder: Path) -> Path | str:
    """Compile the library; return its path, or the reason for failure."""
    library = compiled(folder, "wall_clock", _SOURCE)
    if isinstance(library, str):
        return library
    clock = WallClock(library, folder / "probe")
    clock.shift(-10_000)
    code = "import time; print(time.time(), time.monotonic())"
    shown = []
    for environment in ({}, clock.environment):
        done = subprocess.run(
            [sys.executable, "-c", code],
            env={**os.environ, **environment},
            capture_output=True,
            text=True,
            check=True,
        )
        shown.append([float(word) for word in done.stdout.split()])
    (wall, monotonic), (shifted, still) = shown
    if not -10_000 <= shifted - wall < -9_900 or not 0 <= still - monotonic < 100:
        return "clock jumps do not reach this Python"
    return library
