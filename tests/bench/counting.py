"""What counting the copies costs: `lote status` and `--wait` with a million chunks, and in an idle personal queue.

Each chunk is a tiny file that was really uploaded, because a count looks up names and reads no content. Two shortcuts
make the filling cheaper: it goes to one coordinator whose syncs do nothing, and the second copies are hard links. All
three coordinators share this machine's cores, and its kernel has the folders in its cache.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import socket
import statistics
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from datetime import datetime, timedelta, timezone
from pathlib import Path
from unittest import mock
from urllib.parse import urlsplit

from azure.storage.blob import ContainerClient, generate_container_sas
from lote_cluster import Cluster, binary, free_ports, processes_naming, wait_for
from member_processes import Members, voters

NAMES = ["c1", "c2", "c3"]
CONNECTIONS = 128
STATUS_CALLS = 51
NO_SYNCS_SOURCE = "int fsync(int f) { return 0; } int fdatasync(int f) { return 0; } int syncfs(int f) { return 0; }"


def using(program: Path):
    return mock.patch.dict(os.environ, LOTE_BIN=str(program))


def cpu_seconds(members: Members) -> float:
    """The CPU time of the running coordinators."""
    ticks = 0
    for process in members.running.values():
        fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()
        ticks += int(fields[11]) + int(fields[12])
    return ticks / os.sysconf("SC_CLK_TCK")


@contextmanager
def timed(what: str, members: Members) -> Iterator[None]:
    began, cpu_before = time.monotonic(), cpu_seconds(members)
    yield
    wall, cpu = time.monotonic() - began, cpu_seconds(members) - cpu_before
    print(f"  {what}: {wall:.1f} s, and {cpu:.1f} s of the coordinators' CPU", flush=True)


def upload(files: ContainerClient, count: int) -> None:
    """Sends a request on each connection, and then reads the answers, so that the coordinator can batch."""
    expiry = datetime.now(timezone.utc) + timedelta(days=1)
    key = files.credential.account_key
    query = generate_container_sas(files.account_name, "files", account_key=key, permission="cw", expiry=expiry)
    url = urlsplit(files.url)
    headers = f"host: {url.netloc}\r\nx-ms-blob-type: BlockBlob\r\ncontent-length: 8\r\n\r\n"

    with ExitStack() as stack:
        address = (url.hostname, url.port)
        connections = [stack.enter_context(socket.create_connection(address)) for _ in range(CONNECTIONS)]
        for first in range(0, count, CONNECTIONS):
            used = connections[: count - first]
            for number, connection in enumerate(used, first):
                connection.sendall(f"PUT {url.path}/{number}?{query} HTTP/1.1\r\n{headers}{number:08}".encode())
            for connection in used:
                answer = connection.recv(4096)
                assert answer.startswith(b"HTTP/1.1 201") and answer.endswith(b"\r\n\r\n"), answer


def link_second_copies(members: Members) -> int:
    """Gives half of c1's chunks to c2 and half to c3. Returns the number of chunks."""
    count = 0
    for number, folder in enumerate(sorted(members.data("c1").glob("coordinator/chunks/chunks/??"))):
        target = members.data(NAMES[1 + number % 2]) / "coordinator/chunks/chunks" / folder.name
        for name in os.listdir(folder):
            os.link(f"{folder}/{name}", f"{target}/{name}")
            count += 1
    return count


def fill(members: Members, chunks: int) -> None:
    """Leaves three stopped coordinators, at a cluster version that is held."""
    library = members.home / "no-syncs.so"
    subprocess.run(["cc", "-shared", "-o", library, "-x", "c", "-"], input=NO_SYNCS_SOURCE, text=True, check=True)
    with mock.patch.dict(os.environ, LD_PRELOAD=str(library)):
        endpoints = members.found(**{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})
    members.operate("upgrade", "hold")
    members.operate("storage", "copies", "1")
    files = ContainerClient.from_connection_string(endpoints.connection_string, "files")
    files.create_container()
    with timed("filling", members):
        upload(files, chunks)

    token = members.token("--role", "coordinator", "--uses", "2")
    for name in NAMES[1:]:
        members.coordinator(name, "--join", token)
    wait_for("all to vote", lambda: voters(members, "c1") == set(NAMES), 600, 2)
    assert link_second_copies(members) == chunks
    members.operate("storage", "copies", "2")
    stop_all(members)


def stop_all(members: Members) -> None:
    for process in members.running.values():
        process.terminate()
    for process in members.running.values():
        process.wait()


def median_ms(*command: str | Path) -> float:
    seconds = []
    for _ in range(STATUS_CALLS):
        began = time.monotonic()
        subprocess.run(command, capture_output=True, check=True)
        seconds.append(time.monotonic() - began)
    return statistics.median(seconds) * 1000


def measure_cluster(members: Members) -> None:
    for name in NAMES:
        members.start(name, "coordinator", f"--data-dir={members.data(name)}", *members.binds[name])
    status = ["status", f"--data-dir={members.data('c1')}"]

    def is_idle() -> bool:
        assert all(process.poll() is None for process in members.running.values())
        code, said = members.run("storage", "status", "--output=json", status[1])
        if code != 0:
            return False
        storage = json.loads(said)
        repairs = [member["storage"] and member["storage"]["repair"] for member in storage["coordinators"]]
        return storage["areWhole"] and all(repair and not repair["running"] for repair in repairs)

    with timed("the checks after a start", members):
        wait_for("the checks after the start", is_idle, 1800, 5)

    cpu_before = cpu_seconds(members)
    wall_ms = median_ms(binary(), *status)
    cpu_ms = (cpu_seconds(members) - cpu_before) / STATUS_CALLS * 1000
    print(f"  status: {wall_ms:.1f} ms, and {cpu_ms:.1f} ms of the coordinators' CPU", flush=True)

    with timed("status --wait", members):
        assert members.run(*status, "--wait", timeout=1800)[0] == 0

    # The loop ends only if each call continues the count of the previous one.
    with timed("a loop of --wait --time-limit=1s", members):
        calls = next(call for call in range(1, 1800) if members.run(*status, "--wait", "--time-limit=1s")[0] == 0)
    print(f"  calls in that loop: {calls}", flush=True)
    stop_all(members)


def large_cluster(programs: dict[str, Path], arguments: argparse.Namespace) -> None:
    print(f"{arguments.chunks} chunks with two copies each, on three coordinators")
    members = Members()
    try:
        # The first build is the older one, whose data both can read.
        with using(next(iter(programs.values()))):
            fill(members, arguments.chunks)
        for name, program in programs.items():
            print(name, flush=True)
            with using(program):
                measure_cluster(members)
    finally:
        members.end()


def written_bytes(queue: Cluster) -> int:
    """The bytes that the queue's processes have made the kernel write to a disk."""
    counters = [Path(f"/proc/{pid}/io").read_text() for pid in processes_naming(str(queue.home))]
    return sum(int(text.split("\nwrite_bytes:")[1].split()[0]) for text in counters)


def personal_queue(programs: dict[str, Path], arguments: argparse.Namespace) -> None:
    print(f"a personal queue with one file, which is then idle for {arguments.idle_seconds} s")
    with ExitStack() as stack:
        queues = {}
        for name, program in programs.items():
            queue = queues[name] = Cluster("counting", workers=1)
            stack.callback(shutil.rmtree, queue.home)
            with using(program):
                files = ContainerClient.from_connection_string(queue.start().connection_string, "files")
            stack.callback(queue.stop)
            files.create_container()
            upload(files, 1)

            status = [program, "status", f"--data-dir={queue.data_dir}"]
            print(f"  {name:12}status {median_ms(*status):.1f} ms, --wait {median_ms(*status, '--wait'):.1f} ms")

        # The writes of the start are over by then.
        time.sleep(30)
        before = {name: written_bytes(queue) for name, queue in queues.items()}
        time.sleep(arguments.idle_seconds)
        for name, queue in queues.items():
            print(f"  {name:12}wrote {written_bytes(queue) - before[name]} bytes", flush=True)


def main() -> None:
    parts = {"queue": personal_queue, "cluster": large_cluster}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    parser.add_argument("--chunks", type=int, default=1_000_000)
    parser.add_argument("--idle-seconds", type=int, default=600)
    parser.add_argument("--against", type=Path, metavar="LOTE", help="an earlier build to measure")
    arguments = parser.parse_args()

    programs = {"the other": arguments.against.resolve()} if arguments.against else {}
    programs["this build"] = binary()
    for part in arguments.parts:
        parts[part](programs, arguments)


if __name__ == "__main__":
    main()
