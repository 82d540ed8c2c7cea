"""TaskVine's manager, which `taskvine.py` starts in TaskVine's own Python and in the site's folder.

It runs the tasks of `plan.json`, creates a file for each step that it reaches, and waits for the file `go`.
"""

import json
import signal
import time
from collections import Counter
from pathlib import Path

import ndcctools.taskvine as vine


class Runner:
    def __init__(self, plan: dict):
        self.plan = plan
        self.manager = vine.Manager(plan["port"])
        self.files = {}

        uses = Counter(name for task in plan["tasks"] for name in task["inputs"] + task["outputs"])
        for name, count in uses.items():
            path = Path("files", name).absolute()
            path.parent.mkdir(parents=True, exist_ok=True)
            if name in plan["temporary"]:
                self.files[name] = self.manager.declare_temp()
            else:
                self.files[name] = self.manager.declare_file(str(path), cache=count > 1)

    def warm_up(self) -> None:
        while self.manager.stats.workers_connected < self.plan["workers"]:
            for _ in range(8):
                self.manager.submit(vine.Task("sleep 0.2", cores=1))
            while not self.manager.empty():
                self.finish_one()

    def run(self, waiting: list[dict]) -> None:
        # The manager itself makes tasks wait for temporary files.
        available = {*self.plan["originals"], *self.plan["temporary"]}
        running = {}
        while waiting or running:
            for task in [task for task in waiting if available.issuperset(task["inputs"])]:
                waiting.remove(task)
                running[self.submit(task)] = task
            available.update(running.pop(self.finish_one())["outputs"])

    def submit(self, task: dict) -> int:
        submitted = vine.Task(task["command"], cores=self.plan["cores"], gpus=self.plan["gpus"])
        for name in task["inputs"]:
            submitted.add_input(self.files[name], name.split("/", 1)[1])
        for name in task["outputs"]:
            submitted.add_output(self.files[name], name.split("/", 1)[1])
        return self.manager.submit(submitted)

    def finish_one(self) -> int:
        while not (ended := self.manager.wait(5)):
            pass
        if not ended.successful():
            raise SystemExit(f"a task failed: {ended.result} {ended.output}")
        return ended.id


def main() -> None:
    plan = json.loads(Path("plan.json").read_text())
    runner = Runner(plan)
    Path("listening").touch()

    runner.warm_up()
    runner.run([task for task in plan["tasks"] if not task["is_timed"]])
    Path("ready").touch()

    while not Path("go").exists():
        time.sleep(0.01)
    runner.run([task for task in plan["tasks"] if task["is_timed"]])
    Path("done").touch()
    signal.pause()


if __name__ == "__main__":
    main()
