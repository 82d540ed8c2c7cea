"""Pipelines as their guide teaches them, with real programs, on two machines that share no files."""

from __future__ import annotations

import random
import re
import shlex
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from apart_desk import Desk, anna, key, lab, person
from harness.promises import RIGHTS_ARE_KEPT, promise
from manual import PROJECT
from transcript import follow

__all__ = ["anna", "key", "lab", "person"]
pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]

#: `--label fast` chooses the machine that lacks the user's folder.
ALIGNMENT = """
set -e
lote make index --input ./ref/ --store 'genome.fa.*' 'bwa index -p genome.fa ref/genome.fa'
lote make bams --label fast --table samples.csv --input lote:index/ --input './reads/{sample}_1.fq.gz' \\
    --input './reads/{sample}_2.fq.gz' --store '{sample}.bam' \\
    'gzip -t reads/*; bwa mem genome.fa reads/* | samtools sort -o {sample}.bam'
lote make stats --each lote:bams/ --store '{.}.stats' 'sh stats.sh {} > {.}.stats'
lote make summary --label fast --input lote:stats/ --store summary.txt --store-in ./out 'grep -H . *.stats > summary.txt'
"""
LOCAL_ALIGNMENT = """
rm -rf ../local; cp -r ref ../local; cp reads/* stats.sh ../local; samples=$(tail -n +2 samples.csv); cd ../local
bwa index genome.fa 2>/dev/null
for sample in $samples; do
    bwa mem genome.fa ${sample}_1.fq.gz ${sample}_2.fq.gz 2>/dev/null | samtools sort -o $sample.bam
    sh stats.sh $sample.bam > $sample.stats
done
grep -H . *.stats
"""
SCORING = """
set -e
. .venv/bin/activate
lote make scores --label fast --with . --each data/ --store '{/.}.score' 'python score.py {} > {/.}.score'
lote make ranking --input lote:scores/ --store ranking.txt --store-in ./out 'grep -H . *.score > ranking.txt'
"""
LOCAL_SCORING = """
for file in data/*; do echo "$(basename $file .txt).score:$(.venv/bin/python score.py $file)"; done
"""
SNAKEMAKE = "snakemake --executor slurm --jobs 4 --slurm-init-seconds-before-status-checks 1"
SNAKEFILE = """
rule split:
    input: "upper.txt"
    output: directory("parts")
    shell: "mkdir parts; split -l 1 {input} parts/"

rule upper:
    input: "source.txt"
    output: temp("upper.txt")
    log: "logs/upper.log"
    shell: "grep -v bad {input} 2> {log} | tr a-z A-Z > {output} || {{ echo no good line > {log}; false; }}"

rule outside:
    input: "../more/reference.txt"
    output: "outside.txt"
    shell: "cp {input} {output}"
"""


def tasks_run(said: str) -> list[int]:
    """The number of tasks that each resumed stage ran."""
    return [int(number) for number in re.findall(r"(\d+) to run", said)]


def remedy_in(said: str) -> str:
    """The command that a refusal ends with."""
    *_, last = said.splitlines()
    assert last.startswith("  lote "), said
    return last


def create_virtualenv(user: Desk, folder: Path, *pip_arguments: str | Path) -> None:
    """The machines of the tests reach no index of packages, so pip runs outside them."""
    user(f"/usr/bin/python3 -m venv --without-pip {folder}")
    pip = [sys.executable, "-m", "pip", "--python", folder / "bin/python"]
    subprocess.run([*pip, "install", "-q", "--no-compile", *pip_arguments], check=True)
    subprocess.run(["chown", "-Rh", f"--reference={user.project}", folder], check=True)


def write_sample(anna: Desk, name: str, genome: str) -> None:
    """Writes pairs of reads from both ends of random fragments. The name decides which, and how many."""
    chance = random.Random(name)
    starts = [chance.randrange(len(genome) - 400) for _ in range(chance.randrange(100, 200))]
    fragments = [genome[start : start + chance.randrange(250, 350)] for start in starts]
    reverse = [fragment[::-1].translate(str.maketrans("ACGT", "TGCA")) for fragment in fragments]

    for number, strand in enumerate([fragments, reverse], 1):
        reads = "".join(f"@r{index}\n{read[:70]}\n+\n{'I' * 70}\n" for index, read in enumerate(strand))
        anna(f"printf %s {shlex.quote(reads)} | gzip -n >reads/{name}_{number}.fq.gz")


def test_two_users_run_the_guides_script_at_once(lab, person):
    (script,) = re.findall(r"```bash\n(.*?)```", (PROJECT / "docs/guides/stored-jobs.md").read_text(), re.DOTALL)

    def as_user(name: str, lines: str) -> tuple[int, str]:
        enter = f"exec 2>&1; export HOME=$HOME/{name}; mkdir -p ~/words/texts; chmod 700 ~; cd ~/words"
        code, said, _ = lab.person(name, f"{enter}\n{lines}")
        return code, said

    def run_script(name: str, text: str) -> str:
        save = f"printf %s {shlex.quote(script)} >words.sh; echo {name} | gzip -n >texts/{text}.gz"
        code, said = as_user(name, f"{save}; sh words.sh")
        assert code == 0, said
        return said

    with ThreadPoolExecutor() as threads:
        for text in ("a", "b"):
            list(threads.map(run_script, ["anna", "ben"], [text] * 2))

    for name, other in [("anna", "ben"), ("ben", "anna")]:
        assert as_user(name, "cat out/report.txt")[1].split() == ["a.count:", "1", name, "b.count:", "1", name]
        report = f"u{person.machine.ids[other]}-words-report"
        with promise(RIGHTS_ARE_KEPT):
            assert report not in as_user(name, "lote storage ls")[1]
            for command in [
                f"lote storage cp lote:{report}/report.txt theirs",
                f"lote storage cp out/report.txt lote:{report}/report.txt",
                f"lote make {report} --store report.txt 'touch report.txt'",
            ]:
                assert as_user(name, command)[0] == 1, command

    for name in ("anna", "ben"):
        assert tasks_run(run_script(name, "b")) == [0, 0, 0]
        assert as_user(name, "cat out/report.txt")[1].count(name) == 2


@pytest.mark.skipif(not (shutil.which("bwa") and shutil.which("samtools")), reason="bwa or samtools is missing")
def test_an_alignment_follows_its_samples(anna):
    genome = "".join(random.Random(1).choices("ACGT", k=20_000))
    anna(f"mkdir ref reads; printf '>one\\n{genome}\\n' >ref/genome.fa; printf %s {shlex.quote(ALIGNMENT)} >run.sh")
    anna("printf 'sample\\na\\nb\\nc\\n' >samples.csv; echo 'samtools flagstat $1 | grep \"mapped (\"' >stats.sh")
    for name in "abc":
        write_sample(anna, name, genome)

    def run_and_compare() -> list[int]:
        said = anna("sh run.sh")
        assert anna.read("out/summary.txt") == anna(LOCAL_ALIGNMENT) != ""
        return tasks_run(said)

    run_and_compare()
    assert run_and_compare() == [0, 0, 0, 0]

    write_sample(anna, "d", genome)
    anna("echo d >>samples.csv")
    assert run_and_compare() == [0, 1, 1, 1]

    anna("sed -i /^b/d samples.csv; rm reads/b_*")
    assert run_and_compare() == [0, 0, 0, 1]

    # After a corrupt sample, not even the last stage by itself may replace the summary.
    failure = anna("truncate -s 500 reads/c_2.fq.gz; sh run.sh", 1)
    anna("grep 'make summary' run.sh | sh", 1)
    refusal = anna("grep 'make summary' run.sh | sed s/-H/-h/ | sh", 1)
    assert "unexpected end of file" in failure
    assert "nothing was submitted" in refusal and "bams" in refusal.splitlines()[-1]
    (command,) = re.findall(r"`(lote logs .*?)`", refusal)
    assert "unexpected end of file" in anna(command)
    write_sample(anna, "c", genome)
    assert run_and_compare()[:2] == [0, 1]

    anna("echo 'samtools view -c $1' >>stats.sh")
    assert run_and_compare() == [0, 0, 3, 1]


def test_a_python_project_follows_its_code_and_data(anna):
    create_virtualenv(anna, anna.project / ".venv", "numpy")
    anna("mkdir data; echo /run.sh >.loteignore")
    anna(f"""
        printf %s {shlex.quote(SCORING)} >run.sh; echo WEIGHT = 2 >model.py
        echo 'import sys, numpy, model; print(numpy.loadtxt(sys.argv[1]).mean() * model.WEIGHT)' >score.py
        for n in 1 2 3; do seq $n 9 >data/$n.txt; done
    """)

    def run_and_compare(change: str) -> list[int]:
        said = anna(f"{change}; sh run.sh")
        assert anna.read("out/ranking.txt") == anna(LOCAL_SCORING) != ""
        return tasks_run(said)

    run_and_compare("true")
    assert run_and_compare("true") == [0, 0]
    assert run_and_compare("seq 4 9 >data/4.txt") == [1, 1]
    assert run_and_compare("rm data/2.txt") == [0, 1]
    assert run_and_compare("echo WEIGHT = 30 >model.py") == [3, 1]

    failure = anna("echo broken >data/3.txt; sh run.sh", 1)
    refusal = anna("grep 'make ranking' run.sh | sed s/-H/-h/ | sh", 1)
    assert "could not convert" in failure and "nothing was submitted" in refusal
    assert run_and_compare("rm data/3.txt") == [0, 1]

    # A copy of the project may not replace the results of the original, until the user releases each name.
    anna("mkdir ../copy; cp -a . ../copy")
    anna.project = anna.project.with_name("copy")
    for stage in ("scores", "ranking"):
        refusal = anna("echo WEIGHT = 400 >model.py; sh run.sh", 1)
        assert remedy_in(refusal).endswith(f"job delete {stage}")
        anna(remedy_in(refusal))
    run_and_compare("true")


@pytest.fixture
def snakemake_user(person):
    """Has activated a virtualenv in her home folder. All her jobs run on the machine that lacks that folder."""
    virtualenv = Path(person.variables["HOME"]) / "venv"
    pinned = PROJECT / "tests/clients/requirements/slurm.txt"
    create_virtualenv(person, virtualenv, "-c", pinned, "snakemake", "snakemake-executor-plugin-slurm")
    person.variables |= {"PATH": f"{virtualenv}/bin:{person.variables['PATH']}", "VIRTUAL_ENV": str(virtualenv)}
    return person


def test_snakemake_needs_no_shared_folder(lab, snakemake_user):
    follow("docs/guides/coming-from-slurm.md", snakemake_user, since="## Snakemake", until="## MPI")
    assert snakemake_user("sacct -nX -o nodelist").split() == ["n1"] * 3
    assert not list(lab.far_home.rglob("*.txt"))


def test_snakemake_follows_changes_and_failures(snakemake_user):
    user = snakemake_user
    user(f"printf %s {shlex.quote(SNAKEFILE)} >Snakefile; echo bad >source.txt")
    user(SNAKEMAKE, 1)
    assert user.read("logs/upper.log") == "no good line\n"

    user(f"echo one >source.txt; {SNAKEMAKE}")
    assert user.read("parts/aa") == "ONE\n" and not (user.project / "upper.txt").exists()
    assert "Nothing to be done" in user(SNAKEMAKE)


def test_snakemake_finds_an_outside_input_only_if_it_is_sent(snakemake_user):
    user = snakemake_user
    user(f"printf %s {shlex.quote(SNAKEFILE)} >Snakefile; mkdir ../more; echo far >../more/reference.txt")
    assert "MissingOutputException" in user(f"{SNAKEMAKE} outside", 1)

    user(f"LOTE_WITH=../more {SNAKEMAKE} outside")
    assert user.read("outside.txt") == "far\n"
