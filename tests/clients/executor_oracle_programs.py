"""Programs on which a plain loop and process pools with `fork` and `spawn` agree. Lote has to agree too, or raise.

`test_executor_comparison.py` runs them. Each has an open executor `pool` with one worker, and prints its result.
"""

from __future__ import annotations

from executor_programs import PRINT_WORK, Program

MODEL = "RATE = 1\ndef work(): return RATE"
TABLE = "TABLE = {'rate': 1}\nSTEPS = []\ndef work(): return TABLE, STEPS"
REGISTRY = """
MODELS = {}
def register(name):
    def add(model):
        MODELS[name] = model
        return model
    return add
def work(): return {name: model() for name, model in MODELS.items()}
"""
#: All that a program needs of PyTorch and matplotlib to change their settings.
TORCH = """
class dtype(str):
    def __str__(self): return "torch." + self[:]
float32, float64 = dtype("float32"), dtype("float64")
_default = float32
def get_default_dtype(): return _default
def set_default_dtype(kind): globals()["_default"] = kind
"""
MATPLOTLIB = "rcParamsDefault = {'font.size': 10, 'backend': object()}\nrcParams = dict(rcParamsDefault)"


def with_helper(top: str, helper: str, **others) -> Program:
    """The script changes `helper` at its top level, and calls its function `work`."""
    return Program(f"import helper\nfrom helper import work\n{top}", PRINT_WORK, helper, **others)


MODULES = {
    "attribute": with_helper("helper.RATE = 10", MODEL),
    "attribute-under-another-name": with_helper("import helper as model\nmodel.RATE *= 7", MODEL),
    "attribute-set-by-a-function": with_helper("def configure(): helper.RATE = 10\nconfigure()", MODEL),
    "attributes-with-computed-names": with_helper("for name in ['RATE']: setattr(helper, name, 10)", MODEL),
    "attribute-set-by-a-helper": with_helper(
        "helper.set_rate(10)", f"{MODEL}\ndef set_rate(rate):\n    global RATE\n    RATE = rate"
    ),
    "attribute-set-by-a-method": with_helper(
        "helper.options.choose(10)",
        """
        class Options:
            def choose(self, rate): self.rate = rate
        options = Options()
        def work(): return vars(options)
        """,
    ),
    "attribute-of-a-class": with_helper(
        "from helper import Model\nModel.rate = 10", "class Model: rate = 1\ndef work(): return Model().rate"
    ),
    "attribute-that-a-later-import-reads": Program(
        "import config\nconfig.RATE = 10\nfrom helper import work",
        PRINT_WORK,
        "from config import RATE\ndef work(): return RATE",
        files={"config.py": "RATE = 1"},
    ),
    "attribute-of-a-library": Program(
        "import json, tempfile\ntempfile.tempdir = '/var/tmp'\njson.JSONEncoder.item_separator = ';'\n"
        "def work(): return tempfile.gettempdir(), json.dumps([1, 2])",
        PRINT_WORK,
    ),
    "items": with_helper("from helper import *\nTABLE['rate'] = 10\nhelper.STEPS.append('scale')", TABLE),
    "items-that-another-module-has-imported": Program(
        "import config\nfrom helper import work\nconfig.TABLE.update(rate=10)",
        PRINT_WORK,
        "from config import TABLE\ndef work(): return TABLE",
        files={"config.py": "TABLE = {}"},
    ),
    "replaced-function": with_helper(
        "plain = helper.rate\ndef doubled(): return 2 * plain()\nhelper.rate = doubled",
        "def rate(): return 3\ndef work(): return rate()",
    ),
    "plug-in": with_helper(
        "import plugin", REGISTRY, files={"plugin.py": "import helper\nhelper.register('far')(lambda: 7)"}
    ),
    "function-that-the-script-registers": with_helper("@helper.register('near')\ndef near(): return 7", REGISTRY),
    "import-that-fails": with_helper("try: import missing\nexcept ImportError: helper.RATE = 10", MODEL),
    "lock-that-no-call-uses": with_helper("import threading\nhelper.LOCK = threading.Lock()", MODEL),
    "lock-that-the-call-uses": with_helper(
        "import threading\nhelper.LOCK = threading.Lock()",
        "LOCK = None\ndef work(): return bool(LOCK)",
        refusal="`helper.LOCK` of your program was not sent",
    ),
}

LIBRARIES = {
    "decimal": Program(
        "import decimal\ndecimal.getcontext().prec = 50\ndef work(): return decimal.Decimal(1) / 3", PRINT_WORK
    ),
    "numpy-errors": Program(
        "import numpy\nnumpy.seterr(all='raise')\ndef work(): return numpy.ones(1) / 0",
        "print(repr(pool.submit(work).exception()))",
    ),
    "warning-filters": Program(
        """
        import warnings
        class Unstable(UserWarning): pass
        warnings.simplefilter("error", Unstable)
        def work(): warnings.warn("the loss grows", Unstable)
        """,
        "print(repr(pool.submit(work).exception()))",
    ),
    "recursion-limit": Program(
        "import sys\nsys.setrecursionlimit(5000)\ndef work(n=3000): return n and 1 + work(n - 1)", PRINT_WORK
    ),
    "type-of-pytorch": Program(
        "import torch\ntorch.set_default_dtype(torch.float64)\ndef work(): return str(torch.get_default_dtype())",
        PRINT_WORK,
        files={"torch.py": TORCH},
    ),
    "parameters-of-matplotlib": Program(
        "import matplotlib\nexec('matplotlib.rcParams.update({\"font.size\": 7})')\n"
        "def work(): return matplotlib.rcParams['font.size']",
        PRINT_WORK,
        files={"matplotlib.py": MATPLOTLIB},
    ),
    "level-of-a-logger": Program(
        "import logging\nlogging.getLogger('fit').setLevel(5)\n"
        "def work(): return logging.getLogger('fit.step').getEffectiveLevel()",
        PRINT_WORK,
    ),
}

SURROUNDINGS = {
    "variable-set-in-the-block": Program(
        "import os\ndef work(): return os.environ.get('SEED')", f"os.environ['SEED'] = '7'\n{PRINT_WORK}"
    ),
    "folder-changed-in-the-block": Program(
        "import os\ndef work(): return os.getcwd().endswith('run')", f"os.mkdir('run'); os.chdir('run')\n{PRINT_WORK}"
    ),
}

INITIALIZERS = {
    "initializer": Program(
        """
        RATE = None
        STEPS = []
        class Model: weights = None
        def set_up(rate):
            global RATE, EXTRA
            RATE = EXTRA = Model.weights = rate
            STEPS.append("loaded")
        def work(): return RATE, EXTRA, STEPS[:], Model.weights
        def other(): return RATE, Model().weights
        """,
        "print([pool.submit(call).result() for call in (work, other, work)])",
        keywords="initializer=set_up, initargs=[3]",
    ),
    "initializer-of-a-module": Program(
        "import helper\nfrom helper import work\ndef set_up(): helper.RATE = 3",
        f"{PRINT_WORK}\n{PRINT_WORK}",
        MODEL,
        keywords="initializer=set_up",
    ),
    "initializer-that-seeds": Program(
        "import random\ndef set_up(): random.seed(7)\ndef work(): return random.random()",
        PRINT_WORK,
        keywords="initializer=set_up",
    ),
    "initializer-that-changes-the-process": Program(
        """
        import logging, os
        def set_up():
            os.chdir("/")
            os.environ["MODE"] = "exact"
            logging.getLogger().setLevel(5)
        def work(): return os.getcwd(), os.getenv("MODE"), logging.getLogger().level
        """,
        f"{PRINT_WORK}\n{PRINT_WORK}",
        keywords="initializer=set_up",
    ),
}

OUTPUT = {
    "prints-warnings-and-records": with_helper(
        "import logging, sys\nlogging.basicConfig(stream=sys.stdout, level='INFO', format='%(name)s says %(message)s')",
        """
        import logging, sys, warnings
        def work():
            print("first")
            logging.getLogger("fit").info("epoch %d", 1)
            logging.getLogger("fit").debug("batch")
            warnings.warn("row 7 was dropped")
            print("é", file=sys.stderr)
            print("last", flush=True)
        """,
    ),
    "warning-of-the-script": Program("import warnings\ndef work(): warnings.warn('row 7 was dropped')", PRINT_WORK),
    "print-before-an-exception": Program(
        "def work():\n    print('so far', flush=True)\n    raise KeyError", "print(repr(pool.submit(work).exception()))"
    ),
    "bytes-that-are-printed": Program(
        "import sys\ndef work(): sys.stdout.buffer.write(b'raw\\n'); sys.stdout.flush()", PRINT_WORK
    ),
    "record-without-a-handler": Program(
        "import logging\ndef work(): logging.getLogger('fit').error('nan')", PRINT_WORK
    ),
    "log-file-of-the-script": Program(
        """
        import logging
        logging.basicConfig(filename="log", level=logging.INFO, format="%(levelname)s %(message)s %(fold)d")
        def work(): logging.info("epoch", extra={"fold": 2}, exc_info=KeyError(7))
        """,
        f"{PRINT_WORK}\nprint(open('log').read())",
    ),
    "handlers-of-a-module": Program(
        "from helper import work",
        f"{PRINT_WORK}\nprint(open('log').read())",
        """
        import logging
        log = logging.getLogger("fit")
        log.handlers += [logging.FileHandler("log"), logging.StreamHandler()]
        def work(): log.warning("once")
        """,
    ),
}

ORACLE_PROGRAMS = MODULES | LIBRARIES | SURROUNDINGS | INITIALIZERS | OUTPUT
