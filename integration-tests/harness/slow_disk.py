"""Simulate a slow disk with a preloaded library that delays `fsync` and `fdatasync`.

The delay is read from a file on each call, so it can change while the process runs. Requires a C
compiler.
"""

from __future__ import annotations

import struct
from pathlib import Path

from harness.preloaded import compiled

_SOURCE = r"""
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <unistd.h>

static volatile int64_t *delay_us;

__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("SLOW_DISK_DELAY_FILE");
    int file = path ? open(path, O_RDONLY) : -1;
    if (file < 0) return;
    void *at = mmap(0, sizeof(int64_t), PROT_READ, MAP_SHARED, file, 0);
    if (at != MAP_FAILED) delay_us = at;
    close(file);
}

int fsync(int file) {
    if (delay_us && *delay_us) usleep(*delay_us);
    return syscall(SYS_fsync, file);
}

int fdatasync(int file) {
    if (delay_us && *delay_us) usleep(*delay_us);
    return syscall(SYS_fdatasync, file);
}
"""


class SlowDisk:
    """The disk of one process, which must be started with `environment`."""

    def __init__(self, library: Path, file: Path) -> None:
        self._file = file
        self.environment = {"LD_PRELOAD": str(library), "SLOW_DISK_DELAY_FILE": str(file)}
        self.delay(0)

    def delay(self, seconds: float) -> None:
        """Delay each later flush by `seconds`."""
        with self._file.open("r+b" if self._file.exists() else "wb") as file:
            file.write(struct.pack("=q", int(seconds * 1e6)))


def build(folder: Path) -> Path | str:
    """Compile the library; return its path, or the reason for failure."""
    return compiled(folder, "slow_disk", _SOURCE)
