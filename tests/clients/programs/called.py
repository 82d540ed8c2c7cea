"""Functions for the tests of executors. They are apart from the tests, so that a task need not import pytest."""

import functools
import os
import subprocess
import threading
from pathlib import Path


class Diverged(Exception):
    pass


class DivergedAt(Exception):
    def __init__(self, step, loss):
        super().__init__(f"loss {loss} at step {step}")
        self.step = step


class Tally:
    total = 0

    def add(self, number):
        self.total += number
        return self.total


def counted(number, action=None):
    """Leaves a file for each run, and returns the process."""
    Path(f"{number}.{os.urandom(4).hex()}-run").touch()
    print("call", number)
    if action:
        action()
    return os.environ["LOTE_ATTEMPT"]


def change_and_restore():
    folder = os.getcwd()
    os.chdir("/")
    os.environ["TRACE"] = "left"
    os.chdir(folder)


@functools.cache
def set_up():
    os.chdir("work")
    os.environ["MODE"] = "exact"


def surroundings(needs_set_up):
    if needs_set_up:
        set_up()
    return os.getcwd(), os.getenv("MODE")


def throw(kind, *args):
    raise kind(*args)


def after(command, value=None):
    subprocess.run(command, check=True)
    return value


def echo(*args, **kwargs):
    return args, kwargs


def new_lock():
    return threading.Lock()
