"""Users' jobs while one coordinator has a wrong clock, and while all of them are down."""

from __future__ import annotations

import os
import signal
from pathlib import Path
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
from harness.promises import NOTHING_IS_LOST, promise
from lote_cluster import free_ports, processes_naming, wait_for
from member_processes import voters

pytestmark = pytest.mark.once


@pytest.fixture
def lote(members, monkeypatch):
    monkeypatch.setenv("LOTE_DATA_DIR", str(members.data("c1")))
    members.found(**{name: f"127.0.0.1:{port}" for name, port in free_ports().items()})
    members.ok("pool", "create", "main", "--machines")
    return members.ok


def test_a_job_that_ends_without_a_coordinator_does_not_run_again_after_a_reboot(members, lote, gate):
    members.worker("w", "--join", members.token(), "--grace-seconds", "1")
    wait_for("the node", lambda: lote("slurm", "sinfo", "-h", "-o", "%t") == "idle\n")
    runs = members.home / "runs"
    lote("slurm", "sbatch", "--wrap", f"echo ran >> {runs}; {gate.wait}")
    lote("slurm", "sbatch", "--no-requeue", "--wrap", f"{gate.wait}; exit 3")
    wait_for("both jobs to run", lambda: len(gate.waiting()) == 2)

    members.kill("c1")
    saved = members.data("w") / "ends"
    gate.open()
    wait_for("the ends to be saved", lambda: any(file.suffix != ".new" for file in saved.glob("*")))

    # A shutdown saves any end that came later than the first.
    members.running["w"].send_signal(signal.SIGINT)
    members.running["w"].wait()
    for keeper in processes_naming(str(members.data("w"))):
        os.kill(keeper, signal.SIGKILL)

    members.coordinator("c1")
    members.worker("w")
    wait_for("the jobs to end", lambda: lote("slurm", "squeue", "-h") == "")
    with promise(NOTHING_IS_LOST):
        assert lote("slurm", "sacct", "-XnP", "-o", "State,ExitCode,Restarts") == "COMPLETED|0:0|0\nFAILED|3:0|0\n"
        assert runs.read_text() == "ran\n"
    assert list(saved.iterdir()) == []


def readiness(batch_url: str) -> str:
    try:
        with urlopen(f"{batch_url}/readyz", timeout=20) as answer:
            return answer.read().decode()
    except HTTPError as error:
        return error.read().decode()
    except OSError:
        return ""


def test_commands_move_on_from_a_coordinator_with_a_wrong_clock(members, lote, monkeypatch):
    token = members.token("--role", "coordinator", "--uses", "2")
    for name in ("c2", "c3"):
        members.coordinator(name, "--join", token)
    wait_for("three voters", lambda: len(voters(members, "c1")) == 3, 60)
    settings = members.data("c1") / "lote.env"
    others = [members.endpoints(name).batch_url for name in ("c2", "c3")]
    wait_for("the others in c1's settings", lambda: all(url in settings.read_text() for url in others), 60)

    # This copy names c1 first, also while c1 is not ready.
    (members.home / "client").mkdir()
    (members.home / "client/lote.env").write_text(settings.read_text())
    monkeypatch.setenv("LOTE_DATA_DIR", str(members.home / "client"))
    batch_url = members.endpoints("c1").batch_url

    members.kill("c1")
    with monkeypatch.context() as ahead:
        ahead.setenv("LOTE_TEST_WALL_CLOCK_OFFSET_MS", str(3_600_000))
        members.start("c1", "coordinator", "--data-dir", str(members.data("c1")), *members.binds["c1"])
    wait_for("c1 to know of its clock", lambda: "its clock is wrong" in readiness(batch_url), 60)

    lote("submit", "--id", "taken", "--", "true")
    (members.home / "data").write_text("stored")
    lote("storage", "cp", "data", "lote:box/data")
    assert "taken" in lote("job", "list")


def test_a_plan_is_abandoned_when_its_client_has_gone(members, lote):
    def cpu_ticks() -> int:
        return int(Path(f"/proc/{members.running['c1'].pid}/stat").read_text().rpartition(")")[2].split()[11])

    members.worker("w", "--join", members.token())
    before = cpu_ticks()
    line = f"touch {{}} # {'x ' * 250}"
    client = members.start("client", "make", "large", "--array", "1-200000", "--store", "{}", line)
    wait_for("the plan", lambda: cpu_ticks() > before + 100, 60)

    client.send_signal(signal.SIGINT)
    wait_for("the end of the plan", lambda: "because its client has gone" in members.log("c1"))
