"""Pipelines whose tasks sleep in place of a computation, and the time that each would ideally take.

Files are sized by the seconds that they need on one link, so this is a scale model: with 30 times the seconds, a file
of 0.25 s is one of 840 MiB on gigabit Ethernet. Disks and hashing are too fast in it.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, field

WORKERS = ["w1", "w2", "w3", "w4"]
CORES = 2
#: How many times longer a task takes on a workload's slow worker.
SLOWDOWN = 5
#: The seconds of a file whose transfer does not matter.
TINY = 0.005


@dataclass
class Task:
    name: str
    seconds: float
    #: Files are named CONTAINER/PATH. A task sees only PATH.
    inputs: list[str]
    outputs: list[str]


@dataclass
class Stage:
    name: str
    #: The options of `lote submit` that name the files.
    options: str
    tasks: list[Task]
    is_timed: bool = True


@dataclass
class Workload:
    stages: list[Stage] = field(default_factory=list)
    #: The bytes of each file.
    sizes: dict[str, int] = field(default_factory=dict)
    task_cores: int = 1
    task_gpus: int = 0
    slow_worker: str = ""

    def tasks(self) -> list[Task]:
        return [task for stage in self.stages for task in stage.tasks]

    def originals(self) -> list[str]:
        results = {name for task in self.tasks() for name in task.outputs}
        return [name for name in self.sizes if name not in results]

    def intermediates(self) -> set[str]:
        return {name for task in self.tasks() for name in task.inputs} - set(self.originals())


def path_of(file: str) -> str:
    return file.split("/", 1)[1]


def container_of(file: str) -> str:
    return file.split("/", 1)[0]


class Builder:
    """Adds files and stages to a workload. `stretch` multiplies the seconds of all tasks and files."""

    def __init__(self, seed: str, stretch: float, link_rate: float):
        self.workload = Workload()
        self.dice = random.Random(seed)
        self.stretch = stretch
        self.link_rate = link_rate

    def about(self, seconds: float) -> float:
        return round(seconds * self.stretch * self.dice.uniform(0.7, 1.3), 2)

    def file(self, name: str, link_seconds: float) -> str:
        self.workload.sizes[name] = int(link_seconds * self.stretch * self.link_rate)
        return name

    def originals(self, count: int, link_seconds: float) -> list[str]:
        return [self.file(f"inputs/{number:03}", link_seconds) for number in range(count)]

    def for_each(self, stage: str, files: list[str], seconds: float, result: float, common: str = "") -> list[str]:
        """Adds a stage with a task for each file, and returns its results, which need `result` seconds each."""
        tasks = []
        for source in files:
            name = path_of(source)
            inputs = [source, common] if common else [source]
            tasks.append(Task(name, self.about(seconds), inputs, [self.file(f"{stage}/{name}.{stage}", result)]))

        options = f"--each lote:{container_of(files[0])}/ --store '{{}}.{stage}' --store-in lote:{stage}"
        if common:
            options += f" --input lote:{common}"
        self.workload.stages.append(Stage(stage, options, tasks))
        return [task.outputs[0] for task in tasks]


def chain(builder: Builder) -> None:
    files = builder.for_each("one", builder.originals(24, 0.125), seconds=2, result=0.25)
    files = builder.for_each("two", files, seconds=2, result=0.25)
    builder.for_each("three", files, seconds=2, result=TINY)


def second_job(builder: Builder) -> None:
    files = builder.originals(32, 1)
    builder.for_each("first", files, seconds=1, result=TINY)
    builder.workload.stages[0].is_timed = False
    builder.for_each("second", files, seconds=3, result=TINY)


def common_reference(builder: Builder) -> None:
    reference = builder.file("genome/reference", 3)
    builder.for_each("aligned", builder.originals(32, TINY), seconds=3, result=TINY, common=reference)


def shuffle(builder: Builder) -> None:
    keys = [f"key{number}" for number in range(4)]
    maps = []
    for source in builder.originals(24, 0.125):
        parts = [builder.file(f"parts/{key}/{path_of(source)}", 0.08) for key in keys]
        maps.append(Task(path_of(source), builder.about(3), [source], parts))

    reducers = []
    for number, key in enumerate(keys):
        parts = [task.outputs[number] for task in maps]
        reducers.append(Task(key, builder.about(4), parts, [builder.file(f"sums/{key}.sum", TINY)]))

    builder.workload.stages += [
        Stage("map", "--each lote:inputs/ --store 'key*/{}' --store-in lote:parts", maps),
        Stage("reduce", "--each-folder lote:parts/ --store '{}.sum' --store-in lote:sums", reducers),
    ]


def whole_machines(builder: Builder) -> None:
    builder.workload.task_cores = CORES
    builder.for_each("frames", builder.originals(28, 0.375), seconds=2, result=0.375)


def straggler(builder: Builder) -> None:
    builder.workload.slow_worker = WORKERS[1]
    builder.for_each("done", builder.originals(40, 0.0625), seconds=2, result=0.0625)


def one_gpu(builder: Builder) -> None:
    whole_machines(builder)
    builder.workload.task_cores = 1
    builder.workload.task_gpus = 1


@dataclass(frozen=True)
class Recipe:
    title: str
    add_stages: Callable[[Builder], None]


RECIPES = {
    "a": Recipe("a chain of three stages", chain),
    "b": Recipe("a second job over the same files", second_job),
    "c": Recipe("a common reference", common_reference),
    "d": Recipe("a shuffle with four reducers", shuffle),
    "e": Recipe("one task at a time on each machine", whole_machines),
    "f": Recipe(f"one worker computes {SLOWDOWN} times slower", straggler),
    "g": Recipe("one task at a time on each machine's GPU", one_gpu),
}


def make_workload(key: str, seed: int, stretch: float, link_rate: float) -> Workload:
    builder = Builder(f"{key}{seed}", stretch, link_rate)
    RECIPES[key].add_stages(builder)
    return builder.workload


@dataclass
class Slot:
    slowdown: int
    free_at: float = 0

    def end_of(self, task: Task, ready_at: float) -> float:
        return max(self.free_at, ready_at) + task.seconds * self.slowdown


def ideal_seconds(workload: Workload, link_rate: float) -> float:
    """The time of the timed stages if no core waited for a transfer that could have been made earlier.

    One coordinator's link carries each original once and every result, and a task needs its inputs to be stored. Tasks
    start in order, each where it ends first. A lucky order can beat this, and so can a system that stores less.
    """
    slots_per_worker = 1 if workload.task_gpus else CORES // workload.task_cores
    slots = [Slot(SLOWDOWN if name == workload.slow_worker else 1) for name in WORKERS * slots_per_worker]
    untimed = [task for stage in workload.stages if not stage.is_timed for task in stage.tasks]
    ready_at = {name: 0.0 for task in untimed for name in task.inputs}
    sent_until = stored_until = 0.0

    for stage in (stage for stage in workload.stages if stage.is_timed):
        ends = []
        for task in stage.tasks:
            for name in (name for name in task.inputs if name not in ready_at):
                sent_until += workload.sizes[name] / link_rate
                ready_at[name] = sent_until

            start = max(ready_at[name] for name in task.inputs)
            slot = min(slots, key=lambda slot: slot.end_of(task, start))
            slot.free_at = slot.end_of(task, start)
            ends.append((slot.free_at, task.outputs))

        for end, outputs in sorted(ends):
            stored_until = max(stored_until, end) + sum(workload.sizes[name] for name in outputs) / link_rate
            ready_at.update(dict.fromkeys(outputs, stored_until))

    return stored_until
