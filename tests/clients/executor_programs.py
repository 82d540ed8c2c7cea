"""Small programs that `test_executor_comparison.py` runs with a process pool and with `lote.Executor`.

Each has an open executor `pool`, and prints its result. `main` holds the statements that use the pool.
"""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Program:
    """Lote prints what the process pool prints, unless it refuses the program or warns of it."""

    top: str
    main: str
    #: The content of `helper.py`, next to the script.
    helper: str = ""
    #: Further modules, by the names of their files.
    files: dict[str, str] = field(default_factory=dict)
    keywords: str = ""
    refusal: str = ""
    warning: str = ""
    #: The replacements that follow the advice of the refusal or warning. Both must then print the same.
    remedy: dict[str, str] = field(default_factory=dict)


COUNT_DRAWS = "print(len(set(pool.map(draw, range(2)))))"

RANDOM_NUMBERS = {
    "random-module": Program("import random\ndef draw(_): return random.random()", COUNT_DRAWS),
    "random-imported-function": Program(
        "from random import gauss, random\ndef draw(_): return random()\ndef noise(_): return gauss(0, 1)",
        f"{COUNT_DRAWS}\nprint(pool.submit(noise, 0).result() != pool.submit(noise, 0).result())",
    ),
    "random-seeded-in-the-call": Program(
        """
        import random
        from random import randrange
        def draw(seed):
            random.seed(seed)
            return randrange(10**9)
        """,
        "print(list(pool.map(draw, range(2))))",
    ),
    "random-seeded-by-an-import": Program(
        "from helper import draw",
        COUNT_DRAWS,
        helper="import random\nrandom.seed(0)\ndef draw(_): return random.random()",
    ),
    "random-from-the-system": Program(
        "import random\nsource = random.SystemRandom()\ndef draw(_): return source.random()", COUNT_DRAWS
    ),
    "numpy-imported-function": Program("from numpy.random import rand\ndef draw(_): return rand()", COUNT_DRAWS),
    "numpy-generator-for-each-call": Program(
        "import numpy\ndef draw(generator): return generator.random()",
        "print(list(pool.map(draw, numpy.random.default_rng(0).spawn(2))))",
    ),
    "numpy-global-generator": Program(
        "from numpy.random import default_rng\nrng = default_rng(0)\ndef draw(seed): return rng.random()",
        COUNT_DRAWS,
        refusal="captures the random generator `rng`",
        remedy={"return rng.": "return default_rng(seed)."},
    ),
    "generator-of-an-object": Program(
        """
        import random
        class Simulation:
            def __init__(self): self.rng = random.Random(0)
            def draw(self, seed): return self.rng.random()
        """,
        "simulation = Simulation()\nprint([pool.submit(simulation.draw, seed).result() for seed in range(2)])",
        refusal="captures the random generator of type `Random`",
        remedy={"self.rng = random.Random(0)": "pass", "return self.rng.": "return random.Random(seed)."},
    ),
    "captured-generators-that-differ-or-are-not-used": Program(
        """
        import random
        class Simulation:
            def __init__(self, seed): self.rng = random.Random(seed)
            def draw(self): return self.rng.random()
            def double(self, number): return 2 * number
        """,
        """
        print([pool.submit(Simulation(seed).draw).result() for seed in range(2)])
        print(list(pool.map(Simulation(7).double, range(3))))
        """,
    ),
    "captured-generators-that-each-call-seeds": Program(
        """
        import numpy, random
        plain, legacy = random.Random(0), numpy.random.RandomState(0)
        def draw(seed):
            plain.seed(seed)
            legacy.seed(seed)
            return plain.random(), legacy.rand(), legacy
        """,
        "print([(a, b, type(c), c.rand()) for a, b, c in pool.map(draw, [2, 1, 0])])",
    ),
    "captured-generator-that-is-seeded-too-late": Program(
        "import numpy\nrng = numpy.random.RandomState(0)\ndef draw(seed): return rng.seed(rng.randint(99)) or rng.rand()",
        COUNT_DRAWS,
        refusal="captures the random generator `rng`",
        remedy={"rng.randint(99)": "seed"},
    ),
    "generator-of-a-module": Program(
        "from helper import draw",
        COUNT_DRAWS,
        helper="import random\nrng = random.Random(0)\ndef draw(seed): return rng.random()",
        warning="uses the random generator `helper.rng`",
        remedy={"return rng.": "return random.Random(seed)."},
    ),
}

THE_SCRIPT = {
    "save-an-object": Program(
        """
        import pathlib, pickle
        class Model:
            class Layer: pass
            def __init__(self): self.layer = Model.Layer()
        def train(): pathlib.Path("model.pkl").write_bytes(pickle.dumps(Model()))
        """,
        """
        pool.submit(train).result()
        print(type(pickle.loads(pathlib.Path("model.pkl").read_bytes()).layer) is Model.Layer)
        """,
    ),
    "load-an-object-of-a-class-that-the-call-does-not-name": Program(
        """
        import pathlib, pickle
        SCALE = 1
        class Base:
            def score(self): return SCALE * bonus(), isinstance(self, Model)
        class Model(Base): pass
        def bonus(): return 3
        def evaluate():
            global SCALE
            SCALE *= 7
            model = pickle.loads(pathlib.Path("model.pkl").read_bytes())
            return model, model.score()
        pathlib.Path("model.pkl").write_bytes(pickle.dumps(Model()))
        """,
        "model, score = pool.submit(evaluate).result()\nprint(type(model) is Model, score)",
    ),
    "load-an-object-whose-class-uses-much-data": Program(
        """
        import pickle
        TABLE = bytes(1_000_000)
        class Model:
            def size(self): return len(TABLE)
        def evaluate(saved): return pickle.loads(saved).size()
        """,
        "print(pool.submit(evaluate, pickle.dumps(Model())).result())",
        refusal="`Model` of your script was not sent",
        remedy={"pickle.loads(saved).size()": "Model.size(pickle.loads(saved))"},
    ),
    "unused-function-that-cannot-be-pickled": Program(
        "import threading\nlock = threading.Lock()\ndef report(): return lock\ndef double(x): return 2 * x",
        "print(pool.submit(double, 2).result())",
    ),
    "cached-functions": Program(
        """
        import functools
        @functools.lru_cache(maxsize=50)
        def fibonacci(n): return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)
        def work(n): return fibonacci(n), tuple(fibonacci.cache_info())
        """,
        "print(pool.submit(work, 30).result(), list(pool.map(fibonacci, [40])))",
    ),
    "cached-members": Program(
        """
        import functools
        class Data:
            @functools.cached_property
            def size(self): return 3
            @functools.cache
            def scaled(self, factor): return factor * self.size
        """,
        "print(pool.submit(Data().scaled, 2).result())",
    ),
    "decorated-function": Program(
        """
        import functools
        def twice(function):
            @functools.wraps(function)
            def wrapper(x): return function(function(x))
            return wrapper
        @twice
        def step(x): return x + 1
        @functools.singledispatch
        def kind(value): return "other"
        @kind.register
        def _(value: int): return "number"
        def work(x): return step(x), kind(x), kind(None)
        """,
        "print(pool.submit(work, 1).result())",
    ),
    "function-and-argument-share-globals": Program(
        """
        EVENTS = []
        MISSING = object()
        class Step:
            def run(self, value=MISSING): EVENTS.append(value is MISSING)
        def work(step, value=MISSING):
            step.run()
            return EVENTS, value is MISSING
        """,
        "print(list(pool.map(work, [Step()])))",
    ),
    "path-of-the-script": Program(
        "import pathlib\ndef where(): return __name__, pathlib.Path(__file__).name",
        "print(pool.submit(where).result())",
    ),
    "global-found-by-its-name": Program(
        "RATE = 3\ndef work(name): return globals().get(name)",
        "print(pool.submit(work, 'RATE').result())",
        warning="uses `globals()`",
        remedy={"globals().get(name)": "name", "'RATE'": "RATE"},
    ),
    "global-lock": Program(
        "import threading\nlock = threading.Lock()\ndef work():\n    with lock: return 1",
        "print(pool.submit(work).result())",
        refusal="the variable `lock` of `work` cannot be sent",
        remedy={"with lock": "with threading.Lock()"},
    ),
}

RESULTS = {
    "result-leaves-its-class-alone": Program(
        """
        THRESHOLD = 1
        class Model:
            created = 0
            def threshold(self): return THRESHOLD
        def train():
            Model.created += 1
            return Model()
        """,
        """
        model = pool.submit(train).result()
        THRESHOLD = 10
        print(Model().threshold(), model.threshold(), Model.created)
        """,
    ),
    "exception-leaves-its-class-alone": Program(
        """
        UNIT = "steps"
        class Diverged(Exception):
            def unit(self): return UNIT
        def train(): raise Diverged(7)
        """,
        """
        error = pool.submit(train).exception()
        UNIT = "epochs"
        print(type(error) is Diverged, error.args, Diverged().unit())
        """,
    ),
    "function-as-a-result": Program(
        "def relu(x): return max(x, 0)\ndef choose(): return relu", "print(pool.submit(choose).result() is relu)"
    ),
    "kinds-of-classes": Program(
        """
        import abc, collections, dataclasses, enum, pickle, typing
        T = typing.TypeVar("T")
        Point = collections.namedtuple("Point", "x y")
        class Color(enum.Enum): RED = 1
        class Shape(abc.ABC):
            @abc.abstractmethod
            def area(self): ...
        @dataclasses.dataclass(frozen=True, slots=True)
        class Box(Shape, typing.Generic[T]):
            content: T
            def area(self): return 1
        def work(box): return pickle.loads(pickle.dumps(dataclasses.replace(box, content=(Point(1, 2), Color.RED))))
        """,
        "(box,) = pool.map(work, [Box(0)])\nprint(box, box == Box((Point(1, 2), Color.RED)), box.area())",
    ),
    "class-with-slots": Program(
        """
        import typing
        class Step(typing.NamedTuple): length: int
        class Shape: __slots__ = ()
        class Point(Shape):
            __slots__ = ("x", "__origin", "__weakref__")
            def __init__(self, x): self.x = self.__origin = x
        def shift(point, step): return Point(point.x + step.length)
        """,
        "print(pool.submit(shift, Point(1), Step(2)).result().x)",
    ),
    "result-as-the-next-argument": Program(
        """
        class Counter:
            value = 0
            def step(self):
                self.value += 1
                return self
        """,
        "print(pool.submit(pool.submit(Counter().step).result().step).result().value)",
    ),
}

SQUARE = "def square(x): return x * x"
INNER_POOL = f"""
import concurrent.futures, multiprocessing
{SQUARE}
def work():
    with {{pool}} as inner: return list(inner.map(square, [2, 3]))
"""
PRINT_WORK = "print(pool.submit(work).result())"

INNER_POOLS = {
    "inner-pool": Program(INNER_POOL.format(pool="multiprocessing.Pool(1)"), PRINT_WORK),
    "inner-executor": Program(INNER_POOL.format(pool="concurrent.futures.ProcessPoolExecutor(1)"), PRINT_WORK),
    "inner-threads": Program(INNER_POOL.format(pool="concurrent.futures.ThreadPoolExecutor()"), PRINT_WORK),
    "inner-spawn": Program(
        INNER_POOL.format(pool="multiprocessing.get_context('spawn').Pool(1)"),
        PRINT_WORK,
        refusal="`square` is defined in your script",
        remedy={"'spawn'": "'fork'"},
    ),
    "inner-forkserver": Program(
        INNER_POOL.format(pool="concurrent.futures.ProcessPoolExecutor(1, multiprocessing.get_context('forkserver'))"),
        PRINT_WORK,
        helper=SQUARE,
        refusal="`square` is defined in your script",
        remedy={f"multiprocessing\n{SQUARE}": "multiprocessing\nfrom helper import square"},
    ),
    "inner-spawn-with-an-initializer": Program(
        INNER_POOL.format(pool="multiprocessing.get_context('spawn').Pool(1, square, [1])"),
        PRINT_WORK,
        refusal="`square` is defined in your script",
        remedy={"'spawn'": "'fork'"},
    ),
}

ARRAYS = {
    "array-changed-in-the-call": Program(
        "import numpy\ndef work(array):\n    array += 1\n    return array.sum()",
        "array = numpy.zeros(100_000)\nprint(list(pool.map(work, [array] * 2)), array.sum())",
    ),
    "memmap-that-is-read": Program(
        """
        import numpy
        data = numpy.memmap("data", float, "w+", shape=(4, 2))
        data[:] = 2
        def work(column): return column.sum() + data.sum()
        """,
        "print(pool.submit(work, data[:, 0]).result())",
    ),
    "memmap-that-is-written": Program(
        """
        import numpy
        out = numpy.memmap("out", float, "w+", shape=2)
        def work(index): out[index] = index + 1
        """,
        "list(pool.map(work, range(2)))\nprint(out)",
        refusal="wrote to the numpy.memmap",
        remedy={"out[index] =": "return", "list(pool": "out[:] = list(pool"},
    ),
    "shared-memory-that-is-written": Program(
        """
        import mmap, numpy
        out = numpy.frombuffer(mmap.mmap(-1, 16))[:1]
        def work(index): out[index] = index + 1
        """,
        "list(pool.map(work, range(1)))\nprint(out)",
        refusal="wrote to an array in shared memory",
        remedy={"out[index] =": "return", "list(pool": "out[:] = list(pool"},
    ),
}

SURROUNDINGS = {
    "variable": Program(
        "import os\nos.environ['SEED'] = '7'\ndef work(): return os.environ.get('SEED')",
        PRINT_WORK,
    ),
    "command-line": Program(
        "import sys\nsys.argv.append('--fast')\ndef work(): return sys.argv[1:]",
        PRINT_WORK,
    ),
    "log-file-of-the-call": Program(
        """
        import logging, pathlib
        def work():
            logging.basicConfig(filename="log", level=logging.DEBUG)
            logging.debug("batch")
        """,
        "pool.submit(work).result()\nprint(pathlib.Path('log').read_text())",
    ),
}

PROGRAMS = RANDOM_NUMBERS | THE_SCRIPT | RESULTS | INNER_POOLS | ARRAYS | SURROUNDINGS
