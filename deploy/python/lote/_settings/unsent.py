"""Stands in a task for a value that the program could not send, so that only the calls that use the value fail."""

from __future__ import annotations

import pickle
from dataclasses import dataclass
from typing import Any, NoReturn


class Unsent:
    def __init__(self, name: str, reason: str) -> None:
        message = f"`{name}` of your program was not sent, because {reason}. Set it in the executor's `initializer`"
        object.__setattr__(self, "message", message)

    def _refuse(self, *_args: object, **_kwargs: object) -> NoReturn:
        raise pickle.PicklingError(object.__getattribute__(self, "message"))

    def __getattribute__(self, name: str) -> Any:
        # Libraries apply `isinstance` to all values of all modules.
        return Unsent if name == "__class__" else Unsent._refuse(self)

    # Python looks these up in the class. Any other operator raises a `TypeError`.
    __setattr__ = __bool__ = __eq__ = __hash__ = __repr__ = __call__ = __enter__ = __exit__ = _refuse
    __len__ = __iter__ = __next__ = __contains__ = __getitem__ = __setitem__ = _refuse


@dataclass
class UnsentRecipe:
    """Becomes an `Unsent` when its pickle is loaded."""

    name: str
    reason: str

    def __reduce__(self) -> tuple[object, ...]:
        return Unsent, (self.name, self.reason)
