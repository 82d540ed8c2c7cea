"""Short shell scripts print on Lote what they printed on Slurm 22.05.8, on three machines of the same size.

`slurm/probes` has each script with Slurm's standard output. `slurm/probe.sh` replaces job numbers, times and names in it.
"""

from __future__ import annotations

import re
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest
from lote_cluster import wait_for
from slurm_lab import FILES, SlurmLab

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

#: The probes that print something else here, with the reason.
DIFFERENT = {
    "dep-never": "a job whose dependency has failed is cancelled, unless it has --kill-on-invalid-dep=no",
    "dep-repair": "the same",
    "header-pbs": "#PBS lines get a warning, and are not followed",
    "sbatch-crlf": "a script with the line ends of Windows runs",
    "sbatch-quiet-parsable": "--parsable prints the number beside --quiet too, as it did in a release",
    "sbatch-test-only": "Lote makes up no start time",
    "sbatch-time-forms": "time limits keep their seconds",
    "step-too-many": "the step runs with a warning, as it ran in a release",
}


class ThreeMachines(SlurmLab):
    HOSTS = ("n1", "n2", "n3")


def read_probes() -> dict[str, tuple[str, str]]:
    text = "".join(path.read_text() for path in sorted((FILES / "probes").iterdir()))
    found = re.findall(r"^=== (\S+)\n(.*?)^--- prints\n(.*?)(?=^=== |\Z)", text, re.MULTILINE | re.DOTALL)
    return {name: (script, expected) for name, script, expected in found}


def test_probes_print_what_slurm_prints(network, folder):
    lab, probes, printed = ThreeMachines(network, folder), read_probes(), {}

    def run(name: str) -> None:
        (lab.home / f"{name}.sh").write_text(probes[name][0])
        printed[name] = lab.person("anna", f"USER=anna bash probe.sh $PWD/{name}.sh $PWD/{name}")[1]

    try:
        shutil.copy(FILES / "probe.sh", lab.home)
        # Job numbers are replaced in the output, so they must not look like exit codes.
        lab.anna("seq 260 | xargs -P4 -I{} sbatch -Q -H --wrap true; scancel --me")
        together = [name for name in probes if not name.startswith(("alone", "wide"))]
        with ThreadPoolExecutor(9) as threads:
            list(threads.map(run, sorted(together, key=lambda name: not name.startswith("slow"))))
        for kind in ("alone", "wide"):
            if kind == "wide":
                lab.operate("lote pool create wide --machines --wait")
            for name in (name for name in probes if name.startswith(kind)):
                wait_for("an idle cluster", lambda: not lab.anna("scancel --me; squeue -h"), 60)
                run(name)
    finally:
        lab.close()
    other = {name: printed[name] for name, (_, expected) in probes.items() if printed[name] != expected}
    assert {name: text for name, text in other.items() if name not in DIFFERENT} == {}
    assert other.keys() == DIFFERENT.keys()
