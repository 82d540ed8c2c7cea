"""`lote doctor` names the cause of each broken set-up, finds nothing in a sound lab, and disturbs no job."""

from __future__ import annotations

import shutil
import time
from dataclasses import dataclass

import pytest
from doctor_lab import DoctorLab, Report
from harness.promises import RIGHTS_ARE_KEPT, promise
from harness.releases import LAST_RELEASE, unpack_release
from lote_cluster import wait_for
from manual import lines_of
from rig import figures, names
from rig.network import Network

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.timeout(300),
    pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="it needs systemd's programs"),
]


@dataclass
class Fault:
    check: str
    damage: str
    repair: str
    #: Words of the cause or the remedy.
    says: str
    host: str = "n2"
    #: The machine that the report names, if that is not the damaged one.
    blamed: str | None = None


def stand_in(check: str, file: str, value: int, says: str, host: str = "n2") -> Fault:
    return Fault(check, f"echo {value} >/run/{file}", f"rm /run/{file}", says, host)


def missing(check: str, path: str, says: str) -> Fault:
    return Fault(check, f"mv {path} /run/kept", f"mv /run/kept {path}", says)


def replaced(check: str, path: str, command: str, says: str, blamed: str | None = None) -> Fault:
    """The file has the output of `command`, which reads the original."""
    damage = f"cp {path} /run/original; {command} <{path} >/run/new; chmod 755 /run/new; mount --bind /run/new {path}"
    return Fault(check, damage, f"umount -l {path}; rm /run/new /run/original", says, blamed=blamed)


FIREWALL = "blackhole iif lo ipproto tcp sport 11100-11999"
NO_COMMANDS = "blackhole iif lo ipproto tcp dport 11000"
NO_FILES = "blackhole iif lo ipproto tcp dport 11001"
#: Without segmentation offload, the card sends frames of the full size, which the switch drops.
JUMBO_FRAMES = "ip link set eth0 mtu 9000 gso_max_segs 1"
READ_ONLY_HOME = "mount --bind -o ro $LAB/home $LAB/home"
INSTALLED_UNITS = "/usr/local/lib/systemd/system"
HIDDEN_UNIT = f"mount -t tmpfs none /usr/local/lib; install -D /etc/hosts {INSTALLED_UNITS}/lote-worker.service"
SLOW_GETENT = """printf '#!/bin/sh\\n[ -z "$LOTE_HOST" ] || sleep 3; exec /run/original "$@"'"""
WANTED_UNIT = "/etc/systemd/system/multi-user.target.wants/lote-worker.service"
FAULTS = {
    "cuda_lacks_its_module": stand_in("gpu.use", "cuda-init", 999, "cuInit returned 999 (CUDA_ERROR_UNKNOWN)"),
    "gpus_in_another_order": stand_in("gpu.use", "cuda-swapped", 1, "which it has not reserved"),
    "no_cuda_library": missing("gpu.use", "$LIB/libcuda.so.1", "libcuda.so.1: cannot open"),
    "hip_cannot_allocate": stand_in("gpu.use", "hip-malloc", 999, "hipMalloc returned 999", "n3"),
    "amd_gpu_closed": Fault("gpu.use", "chmod 600 /dev/kfd", "chmod 666 /dev/kfd", "kfd: Permission denied", "n3"),
    "firewall": Fault(
        "network.connections", f"ip rule add {FIREWALL}", f"ip rule del {FIREWALL}", "open the TCP ports 11100-11999"
    ),
    "name_is_loopback": replaced("network.name", "/etc/hosts", "sed 's/.* n2/127.0.1.1 n2/'", "to 127.0.1.1"),
    "name_is_unknown": replaced("network.name", "/etc/hosts", "sed '/ n3/d'", "n2 cannot connect to n3 by its", "n3"),
    "name_is_stale": replaced("network.name", "/etc/hosts", "sed 's/.* n3/127.0.0.9 n3/'", "give n3 the address", "n3"),
    "users_miss_the_coordinator": Fault(
        "network.coordinator", f"ip rule add {NO_COMMANDS}", f"ip rule del {NO_COMMANDS}", "at https://n1:11000"
    ),
    "users_miss_the_storage": Fault(
        "network.coordinator", f"ip rule add {NO_FILES}", f"ip rule del {NO_FILES}", "at https://n1:11001"
    ),
    "script_in_noexec_home": Fault(
        "folder.script", "mount --bind -o noexec $LAB/home $LAB/home", "umount -l $LAB/home", "project/.lote-doctor"
    ),
    "script_in_noexec_data": Fault(
        "folder.script", "mount -o remount,bind,noexec $DATA", "mount -o remount,bind,exec $DATA", "ermission denied"
    ),
    "script_without_bash": Fault("folder.script", "mount --bind /dev/null /bin/bash", "umount /bin/bash", "/bin/bash"),
    "home_is_read_only": Fault("folder.write", READ_ONLY_HOME, "umount -l $LAB/home", "project: Read-only file"),
    "shared_memory_is_closed": Fault(
        "folder.write", "chmod 755 /dev/shm", "chmod 1777 /dev/shm", "/dev/shm: Permission"
    ),
    "unit_is_hidden": Fault("services.units", HIDDEN_UNIT, "umount /usr/local/lib", "instead of Lote's own unit"),
    "no_pmix": missing("mpi.pmix", "$LIB/libpmix.so.2", "Open MPI is on your PATH, but"),
    "damaged_pmix": replaced("mpi.pmix", "$LIB/libpmix.so.2", "echo", "file too short"),
    "little_locked_memory": Fault("mpi.memlock", "mkdir /dev/infiniband", "rmdir /dev/infiniband", "only 64 KiB"),
    "home_not_mounted": Fault("folder.shared", "mount -t tmpfs none $LAB/home", "umount -l $LAB/home", "mount the"),
    "unequal_ids": replaced("people.ids", "/etc/passwd", "sed 's/^ben:x:/&1/'", "ben has the id 1"),
    "unknown_user": replaced("people.ids", "/etc/passwd", "sed /^anna:/d", "your user id has no name"),
    "slow_directory": replaced("people.directory", "/usr/bin/getent", SLOW_GETENT, "sssd"),
    "unit_not_enabled": missing("services.units", WANTED_UNIT, "lote-worker.service will not start after a reboot"),
    "logind_removes_memory": replaced("services.logind", "/etc/systemd/logind.conf", "sed s/no/yes/", "RemoveIPC=no"),
    "no_nosuid": Fault(
        "services.nosuid", "mount -o remount,bind,suid $DATA", "mount -o remount,bind,nosuid $DATA", "not mounted"
    ),
}


@pytest.fixture(scope="module")
def shared_lab():
    folder = names.temporary_folder() / names.new_prefix()
    folder.mkdir()
    try:
        with Network() as network:
            yield DoctorLab(network, folder)
    finally:
        names.remove_folder(folder)


@pytest.fixture
def lab(shared_lab):
    yield shared_lab
    assert shared_lab.leftovers() == []


def only_failure(report: Report, host: str, check: str) -> str:
    failed = report.having("failed") | report.having("warning")
    is_warning = check in ("network.name", "folder.shared") or "instead of Lote's" in failed.get((host, check), "")
    code = 0 if is_warning else 1
    assert (report.code, list(failed)) == (code, [(host, check)]), report.checks
    return failed[host, check]


def assert_sound(lab: DoctorLab, report: Report) -> None:
    without_infiniband = {(host, "mpi.memlock") for host in lab.HOSTS}
    without_gpus = {(host, "gpu.use") for host in lab.HOSTS if host not in ("n2", "n3")}
    assert (report.code, report.having("failed"), report.having("warning")) == (0, {}, {})
    assert set(report.having("notMade")) == without_infiniband | without_gpus, report.having("notMade")


def test_a_sound_lab_passes_for_a_person_and_for_the_operator(lab):
    report = lab.doctor()
    assert_sound(lab, report)
    detail = report.having("passed")["n2", "gpu.use"]
    for who in ("you", "the default user"):
        assert f"as {who}: CUDA allocated memory on 2 GPUs; the UUIDs match" in detail

    said = lab.operate(lines_of("docs/reference/troubleshooting.md", "lote doctor")[0])
    assert "n1,n2,n3: a new file, a rename and a deletion were copied back" in said
    settings = (lab.folder / "coordinator/lote.env").read_text().splitlines()
    keys = [line.partition("KEY=")[2].strip("'\"") for line in settings if "KEY=" in line]
    with promise(RIGHTS_ARE_KEPT):
        assert keys
        assert not any(key in said for key in keys)


@pytest.mark.parametrize("name", FAULTS)
def test_a_broken_machine_is_named_with_its_cause(lab, name):
    fault = FAULTS[name]
    with lab.broken(fault.host, fault.damage, fault.repair):
        report = lab.doctor(f"--only {fault.check.split('.')[0]}")
    assert fault.says in only_failure(report, fault.blamed or fault.host, fault.check)


def test_large_packets_that_the_switch_drops(lab):
    repair = "ip link set eth0 mtu 1500 gso_max_segs 65535"
    with lab.broken("n2", JUMBO_FRAMES, repair), lab.broken("n3", JUMBO_FRAMES, repair):
        failed = lab.doctor("--only network").having("failed")
    assert set(failed) == {("n2", "network.connections"), ("n3", "network.connections")}
    assert "reach n3, but large ones do not" in failed["n2", "network.connections"]


def test_a_failed_backup(lab):
    timer = "/etc/systemd/system/lote-backup.timer"
    enable = f"cp {WANTED_UNIT} {timer}; ln -s {timer} /etc/systemd/system/multi-user.target.wants"
    stand_in = """printf '#!/bin/sh\\n[ $1 != is-failed ] || exec echo failed; exec /run/original "$@"'"""
    systemd = replaced("services.backup", "/usr/bin/systemctl", stand_in, "lote-backup.service has failed")

    disable = f"rm {timer} /etc/systemd/system/*.wants/lote-backup.timer"
    with lab.broken("n2", enable, disable), lab.broken("n2", systemd.damage, systemd.repair):
        report = lab.doctor("--only services")
    assert systemd.says in only_failure(report, "n2", systemd.check)


def test_a_stopped_backup_timer(lab):
    timer = "/etc/systemd/system/lote-backup.timer"
    enable = f"cp {WANTED_UNIT} {timer}; ln -s {timer} /etc/systemd/system/multi-user.target.wants"
    stand_in = """printf '#!/bin/sh\\n[ $1 != is-active ] || exec echo inactive; exec /run/original "$@"'"""
    systemd = replaced("services.units", "/usr/bin/systemctl", stand_in, "systemctl start lote-backup.timer")

    disable = f"rm {timer} /etc/systemd/system/*.wants/lote-backup.timer"
    with lab.broken("n2", enable, disable), lab.broken("n2", systemd.damage, systemd.repair):
        report = lab.doctor("--only services")
    assert systemd.says in only_failure(report, "n2", systemd.check)


def test_a_worker_with_a_misspelt_setting_for_its_users(network, folder):
    class MisspeltLab(DoctorLab):
        HOSTS = ("n1", "bad")

        def worker_line(self, name: str, line: str) -> str:
            return f"env LOTE_TASKUSERS=people {line.replace('--task-users people', '')}" if name == "bad" else line

    lab = MisspeltLab(network, folder)
    assert "rename it to LOTE_TASK_USERS" in lab.workers["bad"].log.read_text()
    assert "--task-users people" in lab.doctor("--only people").having("warning")["bad", "people.ids"]


def test_a_failing_prolog(network, folder):
    class PrologLab(DoctorLab):
        HOSTS = ("n1", "bad")

        def worker_line(self, name: str, line: str) -> str:
            return f"{line} --prolog false" if name == "bad" else line

    lab = PrologLab(network, folder)
    report = lab.doctor("--only limits")
    assert "prolog fails" in only_failure(report, "bad", "tasks")

    said = lab.type("anna", "lote doctor --only folder --host bad")[1].splitlines()
    assert "its prolog" in said[1]
    assert said[2:] == ["0 passed, 0 failed, 0 with a warning, 6 skipped"]


def test_a_driver_that_does_not_match_its_library(lab):
    def is_reported() -> bool:
        return "mismatch" in lab.operate("lote status || true")

    with lab.broken("n2", "echo 18 >/run/init", "rm /run/init"):
        wait_for("the worker's report", is_reported, 90, 0.5)
        report = lab.doctor("--only gpu --host n2")
    wait_for("the repaired driver", lambda: not is_reported(), 90, 0.5)
    assert "mismatch" in only_failure(report, "n2", "worker")


def test_gpus_that_every_task_sees_and_gpus_that_a_stranger_fills(lab):
    with lab.broken("n2", "echo 1 >/run/cuda-all", "rm /run/cuda-all"):
        failed = lab.doctor("--only gpu --host n2").having("failed")
    assert "reserved 1 GPU, and CUDA sees 2" in failed["n2", "gpu.use"]
    assert "without --gpus sees GPUs" in failed["n2", "gpu.hidden"]

    for file in ("cuda-context", "process-1"):
        with lab.broken("n2", f"echo 2 >/run/{file}", f"rm /run/{file}"):
            report = lab.doctor("--only gpu --host n2")
        assert report.code == 0
        assert "another process" in report.having("notMade")["n2", "gpu.use"]


def test_the_callers_id_belongs_to_another_user(lab):
    fault = replaced("tasks", "/etc/passwd", "sed s/^cleo:/dora:/", "belongs to `dora`")
    with lab.broken("n2", fault.damage, fault.repair):
        report = lab.doctor("--only people", user="cleo")
    assert fault.says in only_failure(report, "n2", "tasks")


def test_a_wrong_clock(lab):
    report = lab.doctor("--only services --host n2", variables="LOTE_TEST_WALL_CLOCK_OFFSET_MS=-60000")
    assert "s ahead of yours" in only_failure(report, "n2", "services.clock")


def test_the_commands_of_the_manual_with_a_mail(lab):
    _, of_two_machines, with_mail = lines_of("docs/reference/troubleshooting.md", "lote doctor")
    assert lab.type("anna", of_two_machines.replace("gpu1,gpu2", "n2,n3"))[0] == 0
    assert "n1,n3: the worker could not find `sendmail`" in lab.type("anna", with_mail)[1]

    (mail,) = wait_for("the mail", lambda: list(lab.project.parent.glob("*.mail")))
    assert mail.read_text().startswith("anna\n-i -- anna@example.org\n")
    assert "lote doctor" in mail.read_text()


def test_a_new_cluster_of_an_ordinary_user(lab):
    code, said, complaint = lab.type("ben", "cd ..; lote up -- lote doctor --only limits")
    assert code == 0, said + complaint
    assert "exceeded its memory limit; the kernel cannot enforce the limit, because" in said


def test_wrong_options_are_refused(lab):
    for options, says in [("--host n9", "`n9`"), ("--pool p9", "`p9`"), ("--mail 'a b'", "not a mail address")]:
        code, said, complaint = lab.type("anna", f"lote doctor {options}")
        assert (code != 0, said) == (True, "")
        assert says in complaint


def test_full_and_drained_machines_and_busy_gpus_are_left_alone(lab, gate):
    for job, options in [("full", "--host n1 --exclusive"), ("gpu", "--host n2 --gpus 1")]:
        assert lab.type("ben", f"lote submit --id {job} --preemptible --priority=-999 {options} {gate.wait}")[0] == 0
    wait_for("ben's tasks", lambda: len(gate.waiting()) == 2)
    processes = gate.waiting()
    lab.operate("lote host drain n3 --wait")

    try:
        # No task is preempted in its first 30 s.
        protected_until = time.monotonic() + 30
        while time.monotonic() < protected_until:
            assert lab.doctor("--host n1,n3").code == 3
        report = lab.doctor()
        assert gate.waiting() == processes
    finally:
        gate.open()
        lab.operate("lote host resume n3; lote job wait full; lote job wait gpu")

    not_made = report.having("notMade")
    assert report.code == 0
    assert "no room" in not_made["n1", "tasks"]
    assert "drained" in not_made["n3", "tasks"]
    assert "1 of 2 GPUs are busy" in not_made["n2", "gpu.use"]
    assert "on 1 GPU" in report.having("passed")["n2", "gpu.use"]


def test_an_interrupted_run_cleans_up(lab):
    hangs = replaced(
        "folder.snapshot", "/usr/bin/mv", "printf '#!/bin/sh\\ntouch %s; tail -f /dev/null' $LAB/home/hangs", ""
    )
    interrupt = "lote doctor --only folder & until [ -e ../hangs ]; do lote job list >/dev/null; done; kill $!; wait $!"
    with lab.broken("n2", hangs.damage, hangs.repair):
        assert lab.type("anna", interrupt) == (143, "", "")


def test_a_second_card_a_released_worker_and_a_dead_machine(network, folder):
    released = unpack_release(LAST_RELEASE, folder)

    class MixedLab(DoctorLab):
        HOSTS = ("n1", "campus", "old", "dead")

        def worker_line(self, name: str, line: str) -> str:
            if name == "campus":
                network.hosts[name].ip("address", "add", "192.0.2.7/32", "dev", "lo")
                return f"{line} --advertise 192.0.2.7"
            return line.replace("lote", str(released), 1) if name == "old" else line

    lab = MixedLab(network, folder)
    network.unplug(network.hosts["dead"])
    report = Report(*lab.type("anna", "lote doctor --output json 2>/dev/null"))

    said = only_failure(report, "campus", "network.connections")
    assert "n1, old cannot connect to 192.0.2.7" in said
    assert "--advertise" in said
    assert ("old", "folder.snapshot") in report.having("passed")
    assert "does not answer" in report.having("notMade")["dead", "tasks"]
    assert ("n1", "folder.snapshot") in report.having("passed")

    wait_for("the status to miss it", lambda: "worker dead" in lab.operate("lote status || true"), 90, 0.5)
    exit_code = "lote doctor --only limits --host n1,dead >/dev/null 2>&1 && echo 0 || echo $?"
    assert lab.operate(exit_code) == "3\n"
    assert lab.operate(f"lote host drain dead >/dev/null; {exit_code}") == "0\n"


@pytest.mark.timeout(1500)
def test_six_sound_machines_pass_within_a_minute(network, folder):
    class LargeLab(DoctorLab):
        HOSTS = ("n1", "n2", "n3", "n4", "n5", "n6")

    lab = LargeLab(network, folder)
    seconds = []
    for _ in range(20):
        begun = time.monotonic()
        assert_sound(lab, lab.doctor())
        seconds.append(time.monotonic() - begun)

    figures.tell(f"lote doctor on six machines, 20 runs: {min(seconds):.1f} to {max(seconds):.1f} s")
    assert max(seconds) < 60
    assert lab.leftovers() == []
