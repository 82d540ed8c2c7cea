"""The program of a task: `python -m lote._task FOLDER MANIFEST TASK`.

It runs its own call. If that succeeds and the executor connects, it stays warm, and runs the calls that it is sent.
"""

from __future__ import annotations

import faulthandler
import os
import resource
import socket
import sys
import threading
import time
from collections import deque
from contextlib import suppress
from pathlib import Path

from ._caller import Caller
from ._channel import SET_UP_MAX_S, SPARES_WANTED, Channel
from ._files import PREFIX, RAISED_EXIT_CODE, CallFiles, Manifest, Outcome, StoredCall

#: How long after its start a task still waits for the executor to connect.
_CONNECT_S = 1
_HANDSHAKES_MAX = 8
#: An executor that is silent for this much longer than a task may idle has been suspended, or has lost its connection.
_SILENCE_S = 5
#: After this time, the calls of a chunk that have not started go back, so that none waits behind a long one.
_GIVE_BACK_S = 0.1
#: Files carry larger outcomes at less cost to the cluster's servers.
_INLINE_BYTES_MAX = 64 * 1024
_LOG_BYTES_MAX = 4 * 1024 * 1024
#: Users choose `memory` for one call. So a task takes no more calls once it has grown by this much since its own.
_GROWTH_MAX_KIB = 16 * 1024

_IS_IN_SNAPSHOT = "LOTE_SNAPSHOT" in os.environ
_ATTEMPT = os.environ.get("LOTE_ATTEMPT", "").rpartition("#")[2]


def main(folder: str, digest: str, task: str) -> None:
    # So far, the process has hardly waited for anything.
    started_at = time.monotonic() - time.process_time()
    faulthandler.enable()
    number = int(task)
    # The function may change the working directory.
    files = CallFiles(Path(folder).absolute())
    manifest = _read_manifest(files, digest)

    if manifest.keeps_tasks_warm and not _IS_IN_SNAPSHOT and (exit_code := files.earlier_exit_code(number)) is not None:
        sys.exit(exit_code)

    # A snapshot lacks the files of later calls, so such a task can run only those of its own job.
    may_get_calls = manifest.keeps_tasks_warm and not (_IS_IN_SNAPSHOT and len(manifest.calls) == 1)
    listener = _listen() if may_get_calls else None

    caller = Caller(files, manifest.spares)
    began = time.monotonic()
    has_raised, content = caller.run(manifest.calls[number - 1])
    call_s = time.monotonic() - began
    files.write_outcome(number, has_raised, content)
    del content
    if has_raised:
        sys.exit(RAISED_EXIT_CODE)
    if caller.is_spent:
        return

    with suppress(OSError):
        if listener and (channel := _accept(listener, files.key, began + _CONNECT_S)):
            start_s = time.monotonic() - started_at
            channel.stream.settimeout(_SILENCE_S + min(start_s, SET_UP_MAX_S))
            channel.send((_IS_IN_SNAPSHOT, call_s, start_s))
            _WarmTask(channel, caller, files, manifest, f"{number}-{_ATTEMPT}").serve()


def _read_manifest(files: CallFiles, digest: str) -> Manifest:
    try:
        return files.read_manifest(digest)
    except PermissionError:
        sys.exit(
            f"lote: the task does not run as the owner of {files.folder.name}; "
            "start the worker with `--task-users people`"
        )
    except FileNotFoundError:
        sys.exit(
            f"lote: {files.folder} does not exist on this machine. "
            'If the machine has its own copy of your folder, pass bring="always". '
            f"If .loteignore excludes the executor's files, add the line `!{PREFIX}*` to it. "
            "If you retried a call that had already finished, submit it again from Python instead"
        )


def _listen() -> socket.socket | None:
    """Listens before the first call, so that the executor connects while that runs."""
    with suppress(OSError):
        listener = socket.create_server(("127.0.0.1", 0))
        Path(os.environ["AZ_BATCH_TASK_WORKING_DIR"], f"port-{_ATTEMPT}").write_text(f"{listener.getsockname()[1]}\n")
        return listener
    return None


def _accept(listener: socket.socket, key: str, deadline: float) -> Channel | None:
    with listener:
        for _ in range(_HANDSHAKES_MAX):
            listener.settimeout(max(0, deadline - time.monotonic()))
            stream, _ = listener.accept()
            stream.settimeout(_SILENCE_S)
            stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)

            channel = Channel(stream)
            with suppress(OSError):
                channel.authenticate(key, listener.getsockname()[1], is_task=True)
                return channel
            stream.close()
    return None


class _WarmTask:
    """Each outcome is in the journal before it is sent, so a crash or a broken connection loses none."""

    def __init__(self, channel: Channel, caller: Caller, files: CallFiles, manifest: Manifest, name: str) -> None:
        self._channel = channel
        self._caller = caller
        self._files = files
        self._manifest = manifest
        self._name = name
        self._process_id = os.getpid()
        self._job_spares = caller.fetch_spares
        self._first_peak_kib = _peak_kib()

        #: Guards the channel and the following members against the timer's thread.
        self._lock = threading.RLock()
        self._unstarted: deque[tuple[int, StoredCall | None]] = deque()
        self._unsent: list[Outcome] = []
        self._busy_s = 0.0
        self._is_spent = False

    def serve(self) -> None:
        chunk = self._channel.receive()
        self._log, self._marks = self._files.open_journal(self._name)
        while True:
            self._run_chunk(chunk)
            chunk = self._channel.receive()

            # The executor has got all earlier outcomes, unless they wait for a snapshot's files.
            if not _IS_IN_SNAPSHOT and os.lseek(self._log, 0, os.SEEK_CUR) > _LOG_BYTES_MAX:
                os.ftruncate(self._log, 0)

    def _run_chunk(self, chunk: list[tuple[int, StoredCall | None]]) -> None:
        self._unstarted.extend(chunk)
        timer = threading.Timer(_GIVE_BACK_S, self._report, [True]) if len(chunk) > 1 else None
        if timer:
            timer.daemon = True
            timer.start()

        while not self._is_spent:
            with self._lock:
                if not self._unstarted:
                    break
                number, call = self._unstarted.popleft()
            self._run_call(number, call)

        if timer:
            timer.cancel()
        self._report(gives_back=True)

    def _run_call(self, number: int, call: StoredCall | None) -> None:
        began = time.monotonic()
        self._caller.fetch_spares = self._fetch_current_spares if call else self._job_spares
        has_raised, content = self._caller.run(call or self._manifest.calls[number - 1])

        # A call that will be retried runs again in a task of its own.
        outcome: Outcome = (number, has_raised, b"")
        if not (has_raised and self._manifest.has_retries):
            is_large = len(content) > _INLINE_BYTES_MAX
            if is_large:
                self._files.write_outcome(number, has_raised, content)
            recorded = (number, has_raised, None if is_large else content)
            self._files.append_to_journal(self._log, self._marks, recorded)
            outcome = outcome if _IS_IN_SNAPSHOT else recorded

        with self._lock:
            self._unsent.append(outcome)
            self._busy_s += time.monotonic() - began
            has_grown = self._manifest.limits_memory and _peak_kib() - self._first_peak_kib > _GROWTH_MAX_KIB
            self._is_spent = has_grown or self._caller.is_spent
        # After a crash, this journal would arrive too late to keep the finished calls from running again.
        if _IS_IN_SNAPSHOT:
            self._report(gives_back=False)

    def _report(self, gives_back: bool) -> None:
        with self._lock:
            given_back = [self._unstarted.pop()[0] for _ in range(len(self._unstarted) if gives_back else 0)]
            if not given_back and not self._unsent:
                return

            try:
                self._channel.send((self._unsent, given_back[::-1], self._busy_s, self._is_spent))
            except OSError:
                self._unstarted.clear()
                self._channel.stream.close()
            self._unsent = []
            self._busy_s = 0

    def _fetch_current_spares(self) -> bytes | memoryview:
        """A later call may need a definition that is newer than the job. A forked process must not use the channel."""
        if os.getpid() == self._process_id:
            with self._lock, suppress(OSError):
                self._channel.send(SPARES_WANTED)
                return bytes(self._channel.receive())
        return self._job_spares()


def _peak_kib() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss


if __name__ == "__main__":
    main(*sys.argv[1:])
