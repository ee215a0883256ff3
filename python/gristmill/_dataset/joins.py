"""The options of a join by the names of columns."""

from __future__ import annotations

from typing import Literal, Sequence, TypedDict, get_args

from gristmill._dataset.arguments import Names, key_names
from gristmill._dataset.keywords import Keywords
from gristmill._plan.nodes import JoinRows


class JoinOptions(TypedDict, total=False):
    """The options of `join`, `left_join`, `right_join` and `full_join` for rows. Pass them as
    keyword arguments.

    Examples:
        >>> orders = gm.from_list([{"id": 1, "buyer": 7}])
        >>> users = gm.from_list([{"id": 7, "name": "ann"}])
        >>> orders.join(users, left_on="buyer", right_on="id", suffix="_of_user").collect()
        [{'id': 1, 'buyer': 7, 'id_of_user': 7, 'name': 'ann'}]
    """

    left_on: str | Sequence[str] | None
    """In place of `on`: the key columns of the left side."""
    right_on: str | Sequence[str] | None
    """The key columns of the right side, in the same order.

    The result has the keys of both sides, unless they have the same name.
    """
    suffix: str
    """Appended to the name of a right column if the left side has that name too.

    By default "_right".
    """


How = Literal["inner", "left", "right", "full", "semi", "anti"]
SUFFIX = "_right"
takes_join_options = Keywords(JoinOptions, {"suffix": SUFFIX})


def known_how(how: str) -> str:
    if how not in get_args(How):
        known = ", ".join(map(repr, get_args(How)))
        raise ValueError(f"how must be one of {known}, not {how!r}")
    return how


def names_columns(options: JoinOptions) -> bool:
    """Whether the options ask for a join of rows, and not of pairs."""
    defaults = takes_join_options.defaults
    return any(value != defaults.get(name) for name, value in options.items())


def by_name(how: str, on: Names, options: JoinOptions) -> JoinRows:
    unknown = options.keys() - JoinOptions.__annotations__
    for name in unknown:
        if name == "how":
            advice = "only join takes it"
        else:
            advice = f"the options are on, {', '.join(JoinOptions.__annotations__)}"
        raise TypeError(f"unknown join option {name!r}; {advice}")

    left_on = options.get("left_on")
    right_on = options.get("right_on")
    if on is None:
        has_valid_keys = left_on is not None and right_on is not None
    else:
        has_valid_keys = left_on is None and right_on is None
    if not has_valid_keys:
        raise TypeError("a join of rows needs either on, or both left_on and right_on")

    if callable(on):
        raise TypeError(
            "a join takes the names of columns; compute its key first, with with_column"
        )

    left = key_names(left_on if on is None else on)
    right = key_names(right_on if on is None else on)
    suffix = options.get("suffix", SUFFIX)
    if len(left) != len(right):
        raise ValueError(
            f"left_on and right_on need the same number of columns; got {left} and {right}"
        )

    if not isinstance(suffix, str) or not suffix:
        raise ValueError(f"suffix must be a non-empty string, not {suffix!r}")
    return JoinRows(how, left, right, suffix)
