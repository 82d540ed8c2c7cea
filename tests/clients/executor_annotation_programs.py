"""Scripts with the annotations of newer versions of Python, for `test_executor_warm_tasks.py`.

Each has the first version that can run it, and what it prints.
"""

ANNOTATION_PROGRAMS = {
    "alias": (
        (3, 12),
        """
        type Count = int
        type Tree[T] = list[Tree[T] | T]
        type Lazy = Missing
        def depth[T](tree: Tree[T], count: Count, other: Lazy = None): return Count.__value__, Tree.__value__.__origin__
        run(depth, [], 1)
        """,
        "(<class 'int'>, <class 'list'>)",
    ),
    "generic-class": (
        (3, 12),
        """
        class Box[T, *Ts, **P]:
            def __init__(self, content: T): self.content = content
        run(lambda box: Box[int, [int]](box.content).content, Box(7))
        """,
        "7",
    ),
    "hint-that-is-not-imported": (
        (3, 14),
        """
        def half(x: Decimal, y: int = 2) -> list[Decimal]: return x // y, half.__annotations__["y"]
        @functools.cache
        def cached(x: Decimal): return x
        def decorate(function): return functools.wraps(function)(lambda x: function(x))
        @decorate
        def wrapped(x: Decimal): return cached(x)
        run(half, 4); run(wrapped, 3)
        """,
        "(2, <class 'int'>) 3",
    ),
    "dataclass-that-names-itself": (
        (3, 14),
        """
        import dataclasses, typing
        @dataclasses.dataclass
        class Node:
            value: int
            parent: Node | None = None
            cost: Decimal = 0
        run(lambda node: (dataclasses.asdict(dataclasses.replace(node, value=3)), list(Node.__annotations__)), Node(2))
        """,
        "({'value': 3, 'parent': None, 'cost': 0}, ['value', 'parent', 'cost'])",
    ),
    "annotations-of-classes": (
        (3, 10),
        """
        import typing
        class Options(typing.TypedDict): rate: float
        class Plain: rate: float
        class Step(typing.NamedTuple): rate: float
        def check(): return [typing.get_type_hints(kind) == {"rate": float} for kind in (Options, Plain, Step)]
        run(check); run(lambda: check())
        """,
        "[True, True, True] [True, True, True]",
    ),
}
