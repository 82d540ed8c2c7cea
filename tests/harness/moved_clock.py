"""A clock that tests can move, for the processes that are started with its variables. The machine's clock stays."""

from __future__ import annotations

import struct
import subprocess
from pathlib import Path

HOUR = 3600
DAY = 24 * HOUR

SOURCE = """
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <time.h>

static int (*read_real_clock)(clockid_t, struct timespec *);
static volatile struct { long slept, stepped; } *seconds;

__attribute__((constructor)) static void set_up(void) {
    seconds = mmap(0, sizeof *seconds, PROT_READ, MAP_SHARED, open(OFFSET_FILE, O_RDONLY | O_CLOEXEC), 0);
    read_real_clock = dlsym(RTLD_NEXT, "clock_gettime");
}

int clock_gettime(clockid_t clock, struct timespec *time) {
    if (!read_real_clock) set_up();
    int result = read_real_clock(clock, time);
    if (clock == CLOCK_REALTIME || clock == CLOCK_BOOTTIME) time->tv_sec += seconds->slept;
    if (clock == CLOCK_REALTIME) time->tv_sec += seconds->stepped;
    return result;
}
"""


class MovedClock:
    def __init__(self, folder: Path):
        self.offset_file = folder / "clock-offset"
        self.offset_file.write_bytes(bytes(16))
        self.slept = 0
        self.stepped = 0

        library = folder / "clock.so"
        options = ["-shared", "-fPIC", f'-DOFFSET_FILE="{self.offset_file}"', "-o", str(library)]
        subprocess.run(["cc", *options, "-x", "c", "-", "-ldl"], input=SOURCE, text=True, check=True)
        self.variables = {"LD_PRELOAD": str(library)}

    def suspend(self, seconds: int) -> None:
        """Moves the wall clock and `CLOCK_BOOTTIME`, but not the monotonic clock."""
        self.slept += seconds
        self._publish()

    def step(self, seconds: int) -> None:
        """Moves only the wall clock."""
        self.stepped += seconds
        self._publish()

    def _publish(self) -> None:
        with self.offset_file.open("r+b") as file:
            file.write(struct.pack("qq", self.slept, self.stepped))
