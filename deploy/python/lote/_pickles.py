"""Pickles calls and exceptions, and names what cannot be pickled."""

from __future__ import annotations

import functools
import hashlib
import inspect
import io
import itertools
import pickle
import traceback
import weakref
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from types import FunctionType
from typing import TYPE_CHECKING, NoReturn

from . import _generators, _script
from ._command import LoteError

if TYPE_CHECKING:
    from ._pickler import CallPickler

#: A part of this size gets a file, which all calls that have the same part share.
_FILE_BYTES_MIN = 2 * 1024
#: An array or argument of this size becomes a part of its own, which all calls that use it share.
SHARED_BYTES_MIN = 64 * 1024


@dataclass(eq=False)
class LargePart:
    digest: str
    content: bytes


#: A pickle, or the content of a large array in it.
Part = bytes | LargePart
#: The parts of each pickle of a call.
Pickles = tuple[tuple[Part, ...], ...]

_parts: weakref.WeakValueDictionary[str, LargePart] = weakref.WeakValueDictionary()


def part_of(content: bytes | memoryview) -> Part:
    """Copies the content, unless a call that has not been sent yet holds the same."""
    if len(content) < _FILE_BYTES_MIN:
        return bytes(content)
    digest = hashlib.sha256(content).hexdigest()
    return _parts.get(digest) or _parts.setdefault(digest, LargePart(digest, bytes(content)))


def size_of(parts: Iterable[Part]) -> int:
    return sum(len(part if isinstance(part, bytes) else part.content) for part in parts)


@dataclass
class Pickled:
    """A value on its way to a task, and what it contains."""

    #: The pickle, followed by its large arrays.
    parts: tuple[Part, ...]
    #: The classes and functions to which an outcome may refer. They have to exist until it is loaded.
    definitions: list[object]
    copied_functions: list[FunctionType]
    imported_functions: list[FunctionType]
    copied_generators: list[object]


def split(
    value: object,
    name: str,
    suspects: Iterable[tuple[str, object]],
    known: Iterable[object],
    watched_generators: Iterable[object],
    leading: Sequence[object] = (),
) -> Pickled:
    """`known` has the definitions of the call's earlier pickles. An error names the first suspect that is at fault.

    `leading` names objects within the value that other calls may have too. Each large one gets a part of its own.
    """
    if not leading and (plain := dumps_plain(value)):
        return Pickled((part_of(plain),), [], [], [], [])

    from ._pickler import CallPickler

    arrays = []

    def keeps_inline(buffer: pickle.PickleBuffer) -> bool:
        if buffer.raw().nbytes < SHARED_BYTES_MIN:
            return True
        arrays.append(part_of(buffer.raw()))
        return False

    file = io.BytesIO()
    pickler = CallPickler(file, known, keeps_inline, watched_generators)
    ends = []
    try:
        # One pickler writes them all, so that what they share with each other and with the value stays identical.
        for item in (*leading, value):
            pickler.dump(item)
            ends.append(file.tell())
    except Exception as error:
        culprits = ((label, suspect) for label, suspect in suspects if not _can_pickle(suspect))
        label, culprit = next(culprits, ("a call", None))
        reason = "it is a future; pass its `result()` instead" if isinstance(culprit, Future) else error
        raise pickle.PicklingError(f"{label} of `{name}` cannot be sent: {reason}") from error

    parts = (part_of(file.getvalue()), *arrays) if not leading else _cut(file.getbuffer(), ends, arrays)
    return Pickled(
        parts,
        pickler.definitions,
        pickler.copied_functions,
        pickler.imported_functions,
        pickler.copied_generators,
    )


def _cut(content: memoryview, ends: list[int], arrays: list[Part]) -> tuple[Part, ...]:
    """Cuts a series of pickles around each large one, and puts a pickle in front that loads the series."""
    cuts = {0, len(content)}
    for start, end in itertools.pairwise([0, *ends]):
        if end - start >= SHARED_BYTES_MIN:
            cuts |= {start, end}
    pieces = [part_of(content[start:end]) for start, end in itertools.pairwise(sorted(cuts))]

    series = _Series(len(ends), len(pieces), len(arrays))
    return pickle.dumps(series, 5, buffer_callback=lambda _: False), *pieces, *arrays


@dataclass
class _Series:
    """Gets the parts that follow its own pickle in place of empty buffers."""

    pickle_count: int
    piece_count: int
    array_count: int

    def __reduce__(self) -> tuple[object, ...]:
        pieces = [pickle.PickleBuffer(bytearray()) for _ in range(self.piece_count)]
        arrays = [pickle.PickleBuffer(bytearray()) for _ in range(self.array_count)]
        return _load_series, (self.pickle_count, pieces, arrays)


def _load_series(pickle_count: int, pieces: list[bytes], arrays: list[bytes]) -> object:
    unpickler = pickle.Unpickler(io.BytesIO(b"".join(pieces)), buffers=arrays)
    return [unpickler.load() for _ in range(pickle_count)][-1]


def script_spares() -> tuple[bytes, list[object]]:
    """Returns the pickle of the script's spares, and the definitions in them."""
    from ._pickler import pickle_spares

    spares, definitions = pickle_spares()
    return pickle.dumps(spares), definitions


def survey(value: object) -> CallPickler:
    """Finds out what a pickle of this value contains. It is left to `split` to report errors."""
    from ._pickler import CallPickler

    pickler = CallPickler(io.BytesIO(), keeps_inline=lambda _: False)
    with suppress(Exception):
        pickler.dump(value)
    return pickler


def generators_in(value: object) -> list[object]:
    """Returns the random generators whose state a pickle of this value copies."""
    pickler = survey(value)

    # NumPy's generators keep their state in another one, which the user has not named.
    inner = {id(getattr(generator, "_bit_generator", None)) for generator in pickler.copied_generators}
    return [found for found in pickler.copied_generators if _generators.has_own_state(found) and id(found) not in inner]


def dumps(outcome: object) -> bytes:
    """Pickles a result or an exception for the caller."""
    if plain := dumps_plain(outcome):
        return plain

    from ._pickler import Pickler

    file = io.BytesIO()
    Pickler(file, _script.received.values()).dump(outcome)
    return file.getvalue()


class _PlainPickler(pickle.Pickler):
    def reducer_override(self, _value: object) -> NoReturn:
        raise pickle.PicklingError


def dumps_plain(value: object) -> bytes | None:
    """Pickles a value that has only built-in types, for which setting up Lote's pickler would take most of the time."""
    file = io.BytesIO()
    buffers: list[pickle.PickleBuffer] = []
    try:
        _PlainPickler(file, 5, buffer_callback=buffers.append).dump(value)
    except (pickle.PicklingError, RecursionError):
        return None
    return None if buffers else file.getvalue()


def _can_pickle(value: object) -> bool:
    with suppress(Exception):
        return bool(dumps(value))
    return False


def arguments_of(function: object, args: Iterable[object], kwargs: Mapping[str, object]) -> Iterator[object]:
    """Yields the objects that a call is given, also through its function."""
    if isinstance(function, functools.partial):
        yield from arguments_of(function.func, function.args, function.keywords)
    elif inspect.ismethod(function):
        yield function.__self__
    elif inspect.isfunction(function):
        for cell in function.__closure__ or ():
            with suppress(ValueError):
                yield cell.cell_contents
    yield from args
    yield from kwargs.values()


def inputs_of(function: object, args: Iterable[object], kwargs: Mapping[str, object]) -> Iterator[tuple[str, object]]:
    """Yields the values that travel with a call, each with the user's name for it."""
    yield from ((f"argument {number}", value) for number, value in enumerate(args, 1))
    yield from ((f"the argument `{name}`", value) for name, value in kwargs.items())

    if isinstance(function, functools.partial):
        yield from inputs_of(function.func, function.args, function.keywords)
    elif inspect.ismethod(function):
        attributes = getattr(function.__self__, "__dict__", {})
        yield from ((f"`self.{name}`", value) for name, value in attributes.items())
    elif inspect.isfunction(function):
        # A variable that has no value yet makes the inspection fail.
        with suppress(ValueError):
            used = inspect.getclosurevars(function)
            yield from ((f"the variable `{name}`", value) for name, value in {**used.globals, **used.nonlocals}.items())


def name_of(function: object) -> str:
    if isinstance(function, functools.partial):
        return name_of(function.func)
    return str(getattr(function, "__name__", type(function).__name__)).strip("<>")


class RemoteTraceback(Exception):
    """The cause of an exception from a task. Its text is the traceback there."""


def dump_exception(error: BaseException) -> bytes:
    """Pickles the traceback apart from the exception, so that the traceback arrives in any case."""
    pickled = b""
    for form in (error, _WithoutInit(error)):
        with suppress(Exception):
            candidate = dumps(form)
            copy = pickle.loads(candidate)
            if str(copy) == str(error):
                pickled = candidate
                break
            pickled = pickled or candidate
    return dumps((repr(error), "".join(traceback.format_exception(error)), pickled))


def load_exception(content: bytes | memoryview, place: str) -> BaseException:
    summary, trace, pickled = pickle.loads(content)
    error: BaseException = LoteError(f"{place} raised {summary}, which cannot be pickled there or loaded here")
    with suppress(Exception):
        error = pickle.loads(pickled)
    error.__cause__ = RemoteTraceback(f"in {place}\n{trace.rstrip()}")
    return error


@dataclass
class _WithoutInit:
    """Pickle passes an exception's message to its `__init__`, which is wrong for most classes that define one."""

    error: BaseException

    def __reduce__(self) -> tuple[object, ...]:
        return _new_exception, (type(self.error), self.error.args), vars(self.error)


def _new_exception(kind: type[BaseException], args: tuple[object, ...]) -> BaseException:
    error = kind.__new__(kind)
    error.args = args
    return error
