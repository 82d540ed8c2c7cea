"""A snapshot gives the same files as a shared folder: each scenario runs in both.

Both must leave the same names, contents, owners, groups, modes and ACLs, and the same order of modification times. A scenario
may name paths that differ. Lote must then have reported them, and every line that the shared folder has must still be in some
file.
"""

from __future__ import annotations

import os
import shutil
import stat
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from fnmatch import fnmatch
from itertools import combinations
from pathlib import Path

import pytest
from results_lab import ResultsLab

pytestmark = [pytest.mark.cluster, pytest.mark.timeout(900)]


@dataclass
class Scenario:
    #: Anna's shell in a group's folder. A line that begins with `ben:` is Ben's.
    lines: str
    #: Patterns of the paths that may differ.
    differs: str = ""
    #: What Lote has to say in the snapshot. Without it, Lote must report no conflict.
    says: str = ""
    #: Shell that has to pass in the snapshot's folder afterwards.
    check: str = "true"
    #: Whether `says` is only a note, without the word "conflict".
    is_note: bool = False


def held(command: str, meanwhile: str) -> str:
    return f"submit j --hold -- sh -c '{command}'; {meanwhile}; finish j"


def array(command: str) -> str:
    return f"submit j --wait --array 1-3 --max-parallel 1 -- sh -c '{command}'"


def chain(*commands: str) -> str:
    """Jobs that each wait for the one before, all submitted before the first one starts."""
    lines = [f"submit 0 --hold -- sh -c '{commands[0]}'"]
    lines += [f"submit {n} --after ${{PREFIX}}{n - 1} -- sh -c '{commands[n]}'" for n in range(1, len(commands))]
    return "; ".join([*lines, "finish 0", *(f"lote job wait ${{PREFIX}}{n}" for n in range(1, len(commands)))])


def cancelled(cancel: str) -> str:
    """Cancels a job that has saved a checkpoint. In a shared folder, too, the job has then stopped writing."""
    saves = "mkdir ckpt; head -c 20M /dev/zero >ckpt/1; echo saved >$PIPE; cat $PIPE"
    return f'a=$(batch -o /dev/null --wrap "{saves}"); cat $PIPE; {cancel}'


def synced(pattern: str, before: str, has_arrived: str, after: str) -> str:
    """A task that does not continue before its first changes are in the user's folder."""
    submit = f"submit j --sync {pattern} -- sh -c '{before}; cat $0; {after}' $PIPE"
    return f"{submit}; await {has_arrived}; : >$PIPE; lote job wait ${{PREFIX}}j"


#: Keeps a database open, with its only table in the write-ahead log.
STUDY = (
    'import sqlite3, sys; study = sqlite3.connect("study.db"); '
    'study.executescript("pragma journal_mode = wal; create table trials (number)"); open(sys.argv[1]).read(); study.close()'
)
READ_STUDY = (
    "import shutil, sqlite3, tempfile; place = tempfile.TemporaryDirectory(); "
    '[shutil.copy(name, place.name) for name in ("study.db", "study.db-wal")]; '
    'sqlite3.connect(place.name + "/study.db").execute("select * from trials")'
)
#: The newest one is neither the first nor the last by name.
CHECKPOINTS = "for n in 100 900 1000; do mkdir -p ck/$n; echo $n >ck/$n/w; touch -d @$((1700000000 + n)) ck/$n; done"
KEEP_NEWEST = "cd ck; ls -t | tail -n +2 | xargs rm -r"
VERSION = "n=0; until mkdir v$n; do n=$((n + 1)); done; echo lr$0 | tee v$n/settings >v$n/$0.ckpt"
SIDE_BY_SIDE = "[ $(ls v0/*.ckpt | wc -l) = 3 ]"
ASIDE = " lote-conflicts/"

SCENARIOS = {
    "new-files": Scenario("run 'mkdir -p a/b empty; echo 1 >a/b/c; touch done'"),
    "append": Scenario("echo 1 >a; run 'echo 2 >>a'"),
    "truncate": Scenario("seq 9 >a; run ': >a'"),
    "remove": Scenario("mkdir -p d/e; echo 1 | tee a d/e/b; run 'rm -r a d'"),
    "rename-folder": Scenario("mkdir -p d/e; echo 1 >d/e/a; run 'mv d moved; echo 2 >moved/b'"),
    "swap-files": Scenario("echo 1 >a; echo 2 >b; run 'mv a c; mv b a; mv c b'"),
    "swap-kinds": Scenario("mkdir d; echo 1 | tee f d/a; run 'rm -r d f; echo 2 >d; mkdir f; echo 3 >f/a'"),
    "links": Scenario("echo 1 >a; ln -s a old; run 'echo 2 >>old; ln -sf nowhere old; ln -s a new'"),
    "odd-names": Scenario("""run 'echo 1 >"$(printf "a\\nb \\377")"; echo 2 >./-rf'"""),
    "failed-task": Scenario("! run 'echo half >a; false'"),
    "output-twice": Scenario('for v in first 2; do batch -W -o logs.out --wrap "echo $v"; done'),
    "output-appended": Scenario('for v in 1 2; do batch -W --open-mode=append -o out --wrap "echo $v"; done'),
    "array": Scenario(array("mkdir -p out; echo {} >out/{}")),
    "chain": Scenario(
        "submit a --hold -- sh -c 'echo 1 >x'; submit b --after ${PREFIX}a -- sh -c 'echo 2 >>x'; finish a; "
        "lote job wait ${PREFIX}b"
    ),
    "retries": Scenario("submit j --wait --retries 1 -- sh -c 'echo run >>a; [ $(wc -l <a) = 2 ]'"),
    "new-repository": Scenario("run 'mkdir -p lib/.git; echo 1 >lib/.git/HEAD'"),
    "sync": Scenario(
        "submit j --sync '*.ckpt' -- sh -c 'echo 1 >1.ckpt; cat $0; mv 1.ckpt 2.ckpt' $PIPE; await test -s 1.ckpt; "
        ": >$PIPE; lote job wait ${PREFIX}j"
    ),
    "sync-deleted": Scenario(
        "submit j --sync ck/ -- sh -c 'mkdir ck; echo 1 >ck/1; cat $0; echo 2 >done' $PIPE; await test -s ck/1; "
        "rm -r ck; : >$PIPE; lote job wait ${PREFIX}j"
    ),
    "sync-saved-again": Scenario(
        synced("ck/", "mkdir ck; echo 1 >ck/a", "test -s ck/a; rm -r ck", "mkdir -p ck; echo 1 >ck/a; echo 2 >ck/b")
    ),
    "sync-next-job": Scenario(
        synced(
            "out/",
            "mkdir -p out/1; echo 1 >out/1/a",
            "test -s out/1/a; submit b --after ${PREFIX}j -- sh -c 'find out >seen'",
            "mv out/1 out/2",
        )
        + "; lote job wait ${PREFIX}b"
    ),
    "sync-next-job-after-deletion": Scenario(
        synced("a", "echo 1 >a", "test -s a; rm a; submit b --after ${PREFIX}j -- true", "true"),
        says="you changed or deleted a,",
        is_note=True,
    ),
    "sync-edited": Scenario(
        "submit j --sync a -- sh -c 'cat $0; echo task >a; cat $0.2' $PIPE; mkfifo $PIPE.2; echo user >a; : >$PIPE; "
        """await sh -c 'grep task a || lote show ${PREFIX}j | grep "could not update a,"'; rm a; """
        ": >$PIPE.2; lote job wait ${PREFIX}j",
        "a",
        "--sync could not update a,",
        is_note=True,
    ),
    "sync-open-log": Scenario(
        "echo 1 >rows; " + synced("rows", "exec 3>>rows; echo 2 >&3", "grep -q 2 rows", "echo 3 >&3")
    ),
    "sync-undone": Scenario("echo 1 >a; " + synced("a", "echo 2 >a", "grep -q 2 a", "echo 1 >a")),
    "sync-open-database": Scenario(
        f"echo '{STUDY}' >study.py; submit j --sync study.db -- python3 study.py $PIPE; await test -s study.db-wal; "
        f"await python3 -c '{READ_STUDY}'; : >$PIPE; lote job wait ${{PREFIX}}j"
    ),
    "sync-ignored-second-run": Scenario(
        "echo runs/ >.loteignore; run 'mkdir runs; echo first >runs/log'; "
        + synced("runs/", "mkdir -p runs; echo second >runs/log", "grep -q second runs/log", "echo end >>runs/log"),
        says="not in this job's snapshot",
    ),
    # The order of times.
    "newest-folder-is-sent": Scenario(f"{CHECKPOINTS}; run '{KEEP_NEWEST}'", check="[ -d ck/1000 ]"),
    "newest-folder-returns": Scenario(f"run '{CHECKPOINTS}'; run '{KEEP_NEWEST}'", check="[ -d ck/1000 ]"),
    "newest-link": Scenario(
        "ln -s x a; ln -s x b; touch -hd @2 a; touch -hd @1 b; run 'ln -s x c; touch -hd @3 c; ls -t a b c >order'"
    ),
    "old-folder-stays-old": Scenario(f"{CHECKPOINTS}; run 'echo more >>ck/100/w'"),
    # Jobs that build on each other.
    "chain-rotates": Scenario(chain(CHECKPOINTS, KEEP_NEWEST, "cat ck/*/w >resumed"), check="grep -x 1000 resumed"),
    "chain-renames": Scenario(
        "mkdir in; echo 1 | tee in/a >in/b; " + chain("mv in work; rm work/a", "echo 2 >>work/b", "mv work out")
    ),
    "chain-of-arrays": Scenario(
        "submit a --hold --array 1-2 --max-parallel 1 -- sh -c 'mkdir -p a; echo {} >a/{}'; "
        "submit b --after ${PREFIX}a --array 1-2 --max-parallel 1 -- sh -c 'mkdir -p b; cat a/* - >b/{}'; "
        "finish a; lote job wait ${PREFIX}b"
    ),
    "chain-with-common-link": Scenario(
        "submit a --hold --array 1-3 --max-parallel 1 -- sh -c 'mkdir -p out; echo {} >out/{}; ln -sf {} out/latest'; "
        "submit b --after ${PREFIX}a -- sh -c 'cat out/? >all'; finish a; lote job wait ${PREFIX}b",
        "out/latest",
        "/2/out/latest",
    ),
    "cancel-and-resume": Scenario(cancelled("scancel $a") + "; run 'wc -c ckpt/1 >resumed; rm -r ckpt'"),
    "cancel-and-start-over": Scenario(cancelled("lote cancel @$a") + "; rm -r ckpt; await ended $a"),
    # Who may read and write.
    "umask-002": Scenario("umask 002; run 'mkdir d; echo 1 >d/a'"),
    "umask-077": Scenario("umask 077; run 'mkdir d; echo 1 >d/a'"),
    "task-sets-mode": Scenario("echo 1 | tee a b; run 'chmod 755 a; echo 2 >>b; chmod 600 b'"),
    "task-sets-only-modes": Scenario(
        "mkdir -p d/e; echo old | tee d/a >d/e/b; " + held("chmod -R g+w d", "run 'echo new >d/a'; rm -r d/e")
    ),
    "task-closes-folder": Scenario("mkdir out; run 'chmod 700 out; echo 1 >out/a'"),
    "read-only-results": Scenario("run 'mkdir d; echo 1 >d/a; chmod a-w d/a d'"),
    "own-read-only-file": Scenario("echo 1 | tee a b; chmod 444 a b; run 'chmod u+w a; echo 2 >a; rm -f b'"),
    "user-closes-file": Scenario("echo 1 >a; " + held("echo 2 >>a", "chmod 600 a")),
    "user-closes-folder": Scenario("mkdir d; " + held("echo 2 >d/a", "chmod 700 d")),
    "group": Scenario("echo 1 >a; chgrp study a; chmod 640 a; run 'echo 2 >>a'"),
    "acl": Scenario("echo 1 >a; chmod 600 a; setfacl -m u:cleo:r a; run 'echo 2 >>a'"),
    "default-acl": Scenario("echo 1 >old; setfacl -dm u:cleo:rwx,o::- .; run 'mkdir d; echo 2 | tee -a old new d/a'"),
    "colleagues-open-file": Scenario("ben: echo 1 >a; chmod 664 a\nrun 'echo 2 >>a'"),
    "colleagues-file": Scenario("ben: echo ben >a\nrun 'echo anna >a; true'", says="no permission"),
    "colleagues-folder": Scenario("ben: mkdir d\nrun 'echo anna >d/a; true'", says=ASIDE),
    "user-protects-file": Scenario("echo 1 >a; " + held("echo 2 >a; true", "chmod 444 a"), says="no permission"),
    "task-sets-acl": Scenario(
        "run 'echo 1 >a; chmod 600 a; setfacl -m u:cleo:r a'", "a", "set on a were not", "[ $(stat -c %a a) = 600 ]"
    ),
    # Which version stays.
    "corrected-run": Scenario(
        'a=$(batch -o 1.out --wrap "echo mistaken >model; echo go; cat $PIPE"); await test -s 1.out; '
        "b=$(batch -H -o /dev/null --wrap 'echo corrected >model'); scancel $a; await ended $a; scontrol release $b; "
        "await ended $b; rm 1.out; sacct -P -j $b -o systemcomment",
        says="older versions",
        check="grep -rq mistaken lote-conflicts",
    ),
    "ignored-output": Scenario(
        'echo out/ >.loteignore; for v in 1 2; do run "mkdir -p out; echo $v | tee out/$v >out/last"; done',
        says="not in this job's snapshot",
    ),
    "ignored-log": Scenario(
        "echo '*.log' >.loteignore; for v in 1 2; do submit $v --wait --stdout a.log -- echo $v; done",
        says="not in this job's snapshot",
    ),
    "ignored-file-of-user": Scenario("echo a | tee .loteignore >a; run 'echo task >a'", "a", ASIDE, "grep -qx a a"),
    "failed-later-run": Scenario(
        "echo a >.loteignore; run 'echo good >a'; run 'echo bad >a; false' || :", "a", ASIDE, "grep -q good a"
    ),
    "earlier-job-ends-later": Scenario(held("echo early >a", "run 'echo late >a'"), "a", ASIDE, "grep -q late a"),
    "user-edits": Scenario("echo 1 >a; " + held("echo task >a", "echo user >a"), "a", ASIDE, "grep -q user a"),
    "user-edits-removed": Scenario(
        "echo 1 >a; " + held("rm a", "echo user >a"), "a", "deleted a, but your copy was kept", "grep -q user a"
    ),
    "source-changes": Scenario(
        "echo old | tee in >doc; " + held("cp in out", "echo newer | tee in >doc"),
        "out",
        "doc, in changed after",
        is_note=True,
    ),
    "source-of-slurm-job-changes": Scenario(
        "echo old >in; a=$(batch -H -o log --wrap 'touch out'); echo newer >in; scontrol release $a; await ended $a; "
        "cat log",
        "log",
        "lote: in changed after",
        is_note=True,
    ),
    "open-file": Scenario("exec 3>>a; run 'echo task >>a' 3>&-; echo user >&3", "a", "open for", "grep -q user a"),
    "one-table": Scenario(
        "submit a --hold --array 1-3 -- sh -c 'echo {} >>rows'; submit b --after ${PREFIX}a -- cp rows seen; finish a; "
        "lote job wait ${PREFIX}b",
        "rows seen",
        "conflict: several tasks wrote to the same files",
        "cmp rows seen",
    ),
    "equal-lines": Scenario(array("echo same >>rows"), "rows", "same content to rows"),
    "versions-of-tasks": Scenario(array(VERSION) + " {}", "v[12]* v0/[23].ckpt", ASIDE, SIDE_BY_SIDE),
    "versions-of-jobs": Scenario(
        f"for j in 1 2 3; do submit $j --hold -- sh -c '{VERSION}' $j; done; for j in 1 2 3; do finish $j; done",
        "v*",
        ASIDE,
        SIDE_BY_SIDE,
    ),
    "two-users-conflict": Scenario(
        array("echo {} | tee anna{} a") + "\nben: " + array("echo {} | tee ben{} b"), "a b", ASIDE
    ),
    "closed-conflicts-folder": Scenario(
        "ben: mkdir lote-conflicts\n" + array("echo {} | tee a"), "a", " lote-conflicts-"
    ),
    "repository": Scenario(
        "mkdir .git; echo 1 >.git/a; run 'mkdir -p .git; echo 2 | tee .git/a .git/b'",
        ".git/*",
        ASIDE,
        "grep -q 1 .git/a; [ ! -e .git/b ]",
    ),
    "moved-out": Scenario(
        "mkdir ../archive; echo only >a; LOTE_WITH=../archive run 'mv a ../archive'", "../archive/a", "--with"
    ),
    "hard-link": Scenario("echo 1 >a; ln a b; run 'echo 2 >>a'", "b", "hard links of a"),
    "pipe": Scenario("run 'mkfifo p'", "p", "are not copied back: p"),
}


def describe(project: Path) -> dict[str, tuple]:
    """The content, mode, owner, group and ACLs of everything in and beside the project."""
    found = {}
    for path in project.parent.rglob("*"):
        status = path.lstat()
        content = path.read_bytes() if stat.S_ISREG(status.st_mode) else b""
        target = path.readlink() if path.is_symlink() else None
        acls = {name: os.getxattr(path, name) for name in os.listxattr(path, follow_symlinks=False) if "acl" in name}
        rights = (stat.filemode(status.st_mode), status.st_uid, status.st_gid, acls)
        found[os.path.relpath(path, project)] = (content, target, *rights)
    return found


def misordered(shared: Path, snapshot: Path, paths: list[str]) -> list[str]:
    """The neighbours in a folder that `ls -t` lists the other way round. Equal times prove nothing."""

    def order(project: Path, first: str, second: str) -> int:
        return (project / first).lstat().st_mtime_ns - (project / second).lstat().st_mtime_ns

    return [
        f"{first} and {second}"
        for first, second in combinations(paths, 2)
        if Path(first).parent == Path(second).parent
        and order(shared, first, second) * order(snapshot, first, second) < 0
    ]


def play(lab: ResultsLab, name: str, machine: str) -> tuple[Path, str]:
    project = lab.home / machine / name / "project"
    pipe = lab.marks / f"{machine}-{name}"
    lab.operate(f"install -d -o anna -g lab -m 2775 {project.parent} {project}; mkfifo -m 666 {pipe}")

    scenario = SCENARIOS[name]
    prelude = "umask 022; "
    if machine != "n1" and scenario.says and not scenario.is_note:
        # A waiting command exits with 1 after a conflict.
        prelude += 'lote() { command lote "$@" || [ $? = 1 ]; }; '

    transcript = ""
    for line in scenario.lines.split("\n"):
        user = "ben" if line.startswith("ben:") else "anna"
        variables = {"ON": machine, "PREFIX": f"{machine}-{name}-{user}-", "PIPE": str(pipe)}
        variables["LOTE_BRING"] = "never" if machine == "n1" else "always"
        code, said = lab.attempt(user, prelude + line.removeprefix("ben:"), project, **variables)
        assert code == 0, f"on {machine}: {said}"
        transcript += said
    return project, transcript


def compare(lab: ResultsLab, name: str) -> None:
    scenario = SCENARIOS[name]
    shared_project, _ = play(lab, name, "n1")
    shared = describe(shared_project)
    project, said = play(lab, name, "n2")
    snapshot = describe(project)

    assert scenario.says or not scenario.differs
    assert scenario.says in said, said
    assert "conflict:" not in said or (scenario.says and not scenario.is_note), said

    allowed = [*scenario.differs.split(), "lote-conflicts*"] if scenario.says else []
    compared = [path for path in shared.keys() | snapshot.keys() if not any(fnmatch(path, each) for each in allowed)]
    for path in compared:
        assert shared.get(path) == snapshot.get(path), f"{path}: {shared.get(path)} became {snapshot.get(path)}"

    # The time of a folder depends on its entries, so it may differ if they do.
    differing = (shared.keys() | snapshot.keys()) - set(compared)
    untimed = {".", *(str(Path(path).parent) for path in differing)}
    wrong = misordered(shared_project, project, sorted(set(compared) - untimed))
    assert not wrong, f"the times are in the wrong order: {wrong}"

    def lines(folder: dict[str, tuple]) -> set[bytes]:
        return {line for content, *_ in folder.values() for line in content.splitlines()}

    assert lines(shared) <= lines(snapshot), "a version is lost"
    assert not [job for job in project.glob("lote-conflicts*/*") if job.stat().st_mode & 0o077], "others read conflicts"
    assert lab.attempt("anna", scenario.check, project)[0] == 0, scenario.check


@pytest.mark.skipif(not shutil.which("setfacl"), reason="there is no setfacl (Debian: acl)")
def test_a_snapshot_gives_the_files_of_a_shared_folder_or_says_that_it_does_not(network, folder):
    lab = ResultsLab(network, folder)
    with ThreadPoolExecutor(4) as pool:
        outcomes = {name: pool.submit(compare, lab, name) for name in SCENARIOS}

    failures = [f"{name}: {outcome.exception()}" for name, outcome in outcomes.items() if outcome.exception()]
    assert not failures, "\n".join(failures)
