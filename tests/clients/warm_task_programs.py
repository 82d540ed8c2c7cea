"""Programs that make several calls in one warm task. Each runs in a process of its own."""

#: `run` does what an executor and one warm task do with a call. The task is a process of its own, without a cluster.
ONE_TASK = """
import functools, logging, os, pickle, subprocess, sys, types
from lote._executor import _run_call
from lote._packer import Packer, PackingHistory
from lote._settings.gathering import Settings
task = subprocess.Popen([sys.executable, "-c", '''
import pickle, sys, types
from lote._caller import Caller
def serve(caller, pickle, sys):
    while sys.stdin.buffer.peek():
        pickle.dump((*caller.run(pickle.load(sys.stdin.buffer)), caller.is_spent), sys.stdout.buffer)
        sys.stdout.flush()
serve(Caller(types.SimpleNamespace(read_part=lambda part: getattr(part, "content", part)), b""), pickle, sys)
'''], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
settings = Settings()
def run(function, *args):
    call = Packer(None, PackingHistory([]), _run_call, function, is_shared=False).pack(settings.current(), (args, {}), [(args, {})])
    pickle.dump(call.pickles, task.stdin)
    task.stdin.flush()
    has_raised, content, is_spent = pickle.load(task.stdout)
    assert not has_raised
    print("spent" if is_spent else pickle.loads(content), end=" ")
"""
CACHED_RATE = "@functools.cache\ndef table(): return RATE\n"
CACHED_SET_UP = """
MODE = None
@functools.cache
def set_up():
    global MODE
    MODE = "exact"
def call(_=None): return set_up() or MODE
"""
#: Each program, and what it prints.
CALLS_OF_ONE_TASK = {
    "folder": ("run(os.chdir, '/')", "spent"),
    "deleted-folder": ("os.mkdir('d'); run(lambda: (os.chdir('d'), os.rmdir('../d')))", "spent"),
    "variable": ("run(lambda: os.environ.update(MODE='exact')); run(os.getenv, 'MODE')", "None exact"),
    "command-line": ("run(lambda: sys.argv.append('--fast'))", "spent"),
    "path-and-level": (
        """
        run(lambda: sys.path.append("lib") or logging.getLogger().setLevel(5))
        sys.path.append("new")
        run(lambda: (sys.path[-2:], logging.getLogger().level))
        """,
        "None (['new', 'lib'], 5)",
    ),
    "assigned-attribute": (
        """
        import string
        def extend(): string.digits += "+"; return string.digits
        for string.digits in ("1", "1", "2"): run(extend)
        """,
        "1+ 1++ 2+",
    ),
    "assigned-list": (
        "import string\nstring.rates = []\nfor n in (1, 2): string.rates.append(n); run(lambda: string.rates)",
        "[1] [1, 2]",
    ),
    "precision": (
        "import decimal\nfor decimal.getcontext().prec in (5, 28): run(lambda: decimal.getcontext().prec)",
        "5 28",
    ),
    "filter-of-a-call": (
        """
        import warnings
        run(warnings.simplefilter, "ignore"); warnings.simplefilter("error")
        run(lambda: [action for action, *_ in warnings.filters[:2]])
        """,
        "None ['ignore', 'error']",
    ),
    "seed": (
        """
        import random
        FIRST = [seeded.random() for seeded in [random.Random(1)] * 2]
        run(abs, 0); run(abs, 0); run(random.seed, 1); run(lambda: random.random() in FIRST)
        """,
        "0 0 None False",
    ),
    "cache": (f"{CACHED_RATE}for RATE in (1, 2): run(lambda: table())", "1 2"),
    "cache-of-an-argument": (f"{CACHED_RATE}for RATE in (1, 2): run(lambda f: f(), table)", "1 2"),
    "cache-that-is-current": (
        f"{CACHED_RATE}for RATE in (1, 1): run(lambda: table() and table.cache_info().hits)",
        "0 1",
    ),
    "cached-method": (
        """
        class Model:
            @staticmethod
            @functools.cache
            def table(): return RATE
        for RATE in (1, 2): run(Model().table)
        """,
        "1 2",
    ),
    "cached-set-up": (f"{CACHED_SET_UP}run(call); run(lambda: call())", "exact exact"),
    "cached-set-up-and-an-argument": (
        f"{CACHED_SET_UP}mode = lambda: MODE\nrun(mode); run(call, mode); run(call, mode)",
        "None exact exact",
    ),
    "deleted-attribute": (
        """
        class Model: rate = 1
        def rate(model): return getattr(model, "rate", None)
        run(rate, Model()); del Model.rate; run(rate, Model())
        """,
        "1 None",
    ),
    "class-of-an-argument": (
        """
        class Model: pass
        KINDS = set()
        def count(model): return KINDS.add(type(model)) or len(KINDS)
        run(count, Model()); run(count, Model())
        """,
        "1 1",
    ),
}
