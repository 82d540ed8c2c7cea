"""Functions for the tests of executors. They are apart from the tests, so that a task need not import pytest."""

import subprocess
import threading


class Diverged(Exception):
    pass


class DivergedAt(Exception):
    def __init__(self, step, loss):
        super().__init__(f"loss {loss} at step {step}")
        self.step = step


def throw(kind, *args):
    raise kind(*args)


def after(command, value=None):
    subprocess.run(command, check=True)
    return value


def echo(*args, **kwargs):
    return args, kwargs


def new_lock():
    return threading.Lock()
