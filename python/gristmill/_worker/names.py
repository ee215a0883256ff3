"""Rebuilds a user's `functools.lru_cache` from a plan.

Keep this module's name: the identity of a saved call may contain such a pickle.
"""

from __future__ import annotations

import functools
from typing import Any

from gristmill._task.writer import UserFunction


def empty_cache(parameters: dict[str, Any]) -> UserFunction:
    """Creates an `lru_cache` without a function. `fill_cache` supplies the function later."""
    decorate = functools.lru_cache(**parameters)
    cache: Any = decorate(lambda *arguments, **named: cache.__wrapped__(*arguments, **named))
    return cache  # type: ignore[no-any-return]


def fill_cache(cache: UserFunction, function: UserFunction) -> None:
    functools.update_wrapper(cache, function)
