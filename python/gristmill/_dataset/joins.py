"""The options of a join by the names of columns."""

from __future__ import annotations

from typing import Sequence, TypedDict

from gristmill._dataset.arguments import Names, key_names
from gristmill._operators.joins import JoinRows


class JoinOptions(TypedDict, total=False):
    """The options of `join`, `left_join`, `right_join` and `full_join` for rows. Pass them as
    keyword arguments.

    Examples:
        >>> orders = gm.from_list([{"id": 1, "buyer": 7}])
        >>> users = gm.from_list([{"id": 7, "name": "ann"}])
        >>> orders.join(users, left_on="buyer", right_on="id", suffix="_of_user").collect()
        [{'id': 1, 'buyer': 7, 'id_of_user': 7, 'name': 'ann'}]
    """

    left_on: str | Sequence[str]
    """In place of `on`: the key columns of the left side."""
    right_on: str | Sequence[str]
    """The key columns of the right side, in the same order.

    The result has the keys of both sides, unless they have the same name.
    """
    suffix: str
    """Appended to the name of a right column if the left row has that name too.

    By default "_right".
    """


def by_name(how: str, on: Names, options: JoinOptions) -> JoinRows:
    unknown = options.keys() - JoinOptions.__annotations__
    for name in unknown:
        if name == "how":
            advice = "use left_join, right_join or full_join"
        else:
            advice = f"the options are on, {', '.join(JoinOptions.__annotations__)}"
        raise TypeError(f"unknown join option {name!r}; {advice}")

    if on is None:
        has_valid_keys = "left_on" in options and "right_on" in options
    else:
        has_valid_keys = "left_on" not in options and "right_on" not in options
    if not has_valid_keys:
        raise TypeError("a join of rows needs either on, or both left_on and right_on")

    if callable(on):
        raise TypeError(
            "a join takes the names of columns; compute its key first, with with_column"
        )

    left = key_names(options.get("left_on", on))
    right = key_names(options.get("right_on", on))
    suffix = options.get("suffix", "_right")
    if len(left) != len(right):
        raise ValueError(
            f"left_on and right_on need the same number of columns; got {left} and {right}"
        )

    if not isinstance(suffix, str) or not suffix:
        raise ValueError(f"suffix must be a non-empty string, not {suffix!r}")
    return JoinRows(how, left, right, suffix)
