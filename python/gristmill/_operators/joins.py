"""The operators of a join on column names.

The program finds the matches: see runners/src/python/input/join.
"""

from __future__ import annotations

from typing import Any, Container, Iterator, Sequence

from gristmill._codec.tables import fields_of
from gristmill._codec.values import unpickled
from gristmill._operators.base import Beginning
from gristmill._operators.ends import ByColumns
from gristmill._task.writer import Record, Records


class Side(ByColumns):
    """Ends the chain of one side of a join.

    The program cannot see the fields of a pickled row. So whenever a row has new column names, they
    are also sent in a pair without a key.
    """

    def __init__(
        self,
        keys: list[str],
        needs_keys: bool = True,
        columns: Sequence[str] = (),
        only_filters: bool = False,
    ) -> None:
        """`columns` are sent even if no row has them, so that an unmatched row of the other side
        gets them all. With `only_filters`, the join needs each key only once.
        """
        super().__init__({"side": keys}, keys=keys, needs_keys=needs_keys)
        self.names: set[str] = set()
        if only_filters:
            self.route = {**self.route, "needed": "firsts"}
        elif columns:
            self.route = {**self.route, "announced_columns": list(columns)}

    @classmethod
    def of(cls, keys: list[str], needs_keys: bool, columns: Sequence[str]) -> Side:
        """Passes only the arguments that are needed, because they identify saved calls."""
        return cls(keys) if needs_keys and not columns else cls(keys, needs_keys, columns)

    def apply(self, records: Records) -> Iterator[Record]:
        names = self.names
        rows = (record if type(record) is dict else fields_of(record) for record in records)
        for pair in super().apply(rows):
            _, record = pair
            if not names.issuperset(record):
                if not all(type(name) is str for name in record):
                    raise TypeError(
                        f"the column names of a join must be strings; got {list(record)}"
                    )
                names.update(record)
                yield None, dict.fromkeys(record)
            yield pair


class JoinRows(Beginning):
    """Passes on the rows and tables that the program has joined, and merges matched dictionaries.

    The merged columns are the same as those of `ByName` in runners/src/python/plan/join.rs.
    """

    gives_tables = True

    def __init__(
        self,
        how: str,
        left: list[str],
        right: list[str],
        suffix: str,
        rare_left_names: Sequence[str] = (),
        has_open_left: bool = False,
    ) -> None:
        """`rare_left_names` are the known columns that only some left rows have. `has_open_left`
        means that the left rows may have unknown columns too.
        """
        self.how = how
        self.keys = [left, right]
        self.suffix = suffix
        self.shared = {name for name, other in zip(left, right) if name == other}
        self.rare_left_names = rare_left_names
        self.has_open_left = has_open_left
        # A right column with one of these names gets the suffix, even if its left row lacks that
        # name. The engine sends them with the matches.
        self.left_names: Container[str] = ()

    def broadcast(self) -> str | None:
        """The engine's kind of join, which says which side it may broadcast.

        A task that gets the whole right side sees only some left rows, and so not all their names.
        """
        if self.how == "full":
            return None
        if self.how in ("semi", "anti"):
            return "left"
        if not self.has_open_left:
            return self.how
        return None if self.how == "left" else "right"

    def apply(self, found: Records) -> Iterator[Record]:
        for left_names, row, *matches in found:
            if matches:
                if left_names:
                    self.left_names = frozenset(left_names)
                (right,) = unpickled(*matches)
                yield self.joined(row, right)
            else:
                yield row

    def joined(self, left: dict[str, Any], right: dict[str, Any]) -> dict[str, Any]:
        row = dict(left)
        for name, cell in right.items():
            if name in self.shared:
                # The left key is missing only if the left row is a blank for an unmatched right
                # row.
                if self.how == "right" or left.get(name) is None:
                    row[name] = cell
                else:
                    row[name] = left[name]
                continue

            is_taken = name in left or name in self.left_names
            new_name = name + self.suffix if is_taken else name
            if new_name in row or new_name in self.left_names:
                raise ValueError(
                    f"the join would give a row two columns {new_name!r}; "
                    "rename one, or choose another suffix"
                )
            row[new_name] = cell
        return row
