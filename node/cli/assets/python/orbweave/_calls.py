"""Numbers the calls of the component's exports, because the node ends all transactions after each."""

import inspect
from collections.abc import Callable
from functools import wraps
from types import FunctionType, ModuleType


class State:
    """The calls of this instance."""

    number = 0


state = State()


def count_calls(component: ModuleType) -> None:
    """Wraps the methods that implement the world's exports."""
    for exported in vars(component).values():
        if isinstance(exported, type) and not exported.__module__.startswith("wit_world"):
            protocols = [base for base in exported.__mro__ if base.__module__.startswith("wit_world")]
            for name in {name for base in protocols for name in getattr(base, "__abstractmethods__", ())}:
                if isinstance(inspect.getattr_static(exported, name), FunctionType):
                    setattr(exported, name, counted(getattr(exported, name)))


def counted(method: Callable[..., object]) -> Callable[..., object]:
    """Returns a method that first counts its call."""

    @wraps(method)
    def wrapper(*arguments: object) -> object:
        state.number += 1
        return method(*arguments)

    return wrapper
