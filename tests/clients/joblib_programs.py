"""The programs of `test_joblib_comparison.py`. Each runs in a process of its own, which defines `backend` first."""

from __future__ import annotations

from dataclasses import dataclass

SAME = {
    "many short calls keep their order": """
        with backend():
            print(Parallel()(delayed(pow)(number, exp=2) for number in range(3000)), Parallel()([]))
    """,
    "results come from generators": """
        with backend():
            results = Parallel(return_as="generator")(delayed(abs)(-number) for number in range(20))
            print(next(results), list(results))
    """,
    "an endless input is left early": """
        import itertools, warnings
        warnings.simplefilter("ignore")
        with backend():
            results = Parallel(return_as="generator")(delayed(str)(number) for number in itertools.count())
            print(list(itertools.islice(results, 3)))
            results.close()
    """,
    "one Parallel is used again after an exception": """
        class Diverged(Exception): pass
        def check(number):
            if number == 1:
                raise Diverged(number)
        with backend(), Parallel() as parallel:
            try:
                parallel(delayed(check)(number) for number in range(2))
            except Diverged as error:
                print(repr(error))
            print(parallel([delayed(check)(0)]))
    """,
    "a timeout ends the calls": """
        import multiprocessing, signal
        with backend():
            try:
                Parallel(timeout=0.1)([delayed(signal.pause)()])
            except multiprocessing.TimeoutError:
                print("too late")
    """,
    "batch_size keeps calls together": """
        with backend():
            first, second = Parallel(n_jobs=2, batch_size=2)(delayed(os.getpid)() for _ in range(4))[:2]
        print(first == second)
    """,
    "a call uses joblib itself": """
        def inner(count):
            return set(Parallel(n_jobs=2)(delayed(os.getpid)() for _ in range(count))) == {os.getpid()}
        with backend():
            print(Parallel()([delayed(inner)(3)]))
    """,
    "calls that require shared memory have it": """
        seen = []
        with backend():
            Parallel(n_jobs=2, require="sharedmem")(delayed(seen.append)(number) for number in range(5))
        print(sorted(seen))
    """,
    "calls that prefer threads follow the chosen backend": """
        with backend():
            print(os.getpid() in Parallel(prefer="threads")([delayed(os.getpid)()]))
    """,
    "a Parallel of one job runs in the program": """
        with backend():
            print(os.getpid() in Parallel(n_jobs=1)([delayed(os.getpid)()]))
    """,
    "a call has one BLAS thread": """
        def threads():
            import numpy, threadpoolctl
            return [pool["num_threads"] for pool in threadpoolctl.threadpool_info()]
        with backend():
            print(Parallel()([delayed(threads)()]))
    """,
    "the program's own limit of threads holds": """
        os.environ["OMP_NUM_THREADS"] = "3"
        with backend():
            print(Parallel()([delayed(os.getenv)("OMP_NUM_THREADS")]))
    """,
    "calls draw different numbers": """
        import random
        with backend():
            print(len(set(Parallel()(delayed(lambda: random.random())() for _ in range(12)))))
    """,
    "calls share a large array and a read-only memmap": """
        import numpy
        table = numpy.arange(300_000)
        joblib.dump(table, "table.joblib")
        mapped = joblib.load("table.joblib", mmap_mode="r")
        with backend():
            print(Parallel()(delayed(lambda a, b, at: int(a[at] + b[at]))(table, mapped, at) for at in (1, 2)))
    """,
    "Parallel has an initializer": """
        def prepare(mode):
            os.environ["MODE"] = mode
        with backend():
            print(Parallel(initializer=prepare, initargs=["fast"])([delayed(os.getenv)("MODE")]))
            print(Parallel()([delayed(os.getenv)("MODE")]))
    """,
    "calls fill a cache": """
        def square(number):
            return number * number
        cached = joblib.Memory("cache", verbose=0).cache(square)
        with backend():
            print(Parallel()([delayed(cached)(3)]), cached.check_call_in_cache(3))
    """,
    "a call writes a file and returns an object of the script's class": """
        class Model: pass
        def train():
            joblib.dump([0.5], "weights.joblib")
            return Model()
        with backend():
            (model,) = Parallel()([delayed(train)()])
        print(type(model) is Model, joblib.load("weights.joblib"))
    """,
}


@dataclass
class Difference:
    program: str
    #: A part of Lote's warning or refusal.
    message: str
    #: The replacements in the program that follow the message.
    remedy: dict[str, str]


DIFFERENT = {
    "the block has one job": Difference(
        """
        with backend(n_jobs=1):
            print(Parallel()([delayed(abs)(-1)]))
        """,
        message="not on the cluster",
        remedy={"n_jobs=1": "n_jobs=2"},
    ),
    "calls fill a memmap": Difference(
        """
        import numpy
        output = numpy.memmap("output", dtype=int, shape=2, mode="w+")
        def fill(output, at):
            output[at] = at + 1
        with backend():
            Parallel()(delayed(fill)(output, at) for at in range(2))
        print(output)
        """,
        message="Return the values",
        remedy={"output[at] = at + 1": "return at + 1", "Parallel()": "output[:] = Parallel()"},
    ),
    "calls capture a random generator": Difference(
        """
        import random
        generator = random.Random(7)
        def draw(seed):
            return generator.random()
        with backend():
            print(len(Parallel()(delayed(draw)(seed) for seed in range(2))))
        """,
        message="Pass a different seed to each call",
        remedy={"generator.random()": "random.Random(seed).random()"},
    ),
}
