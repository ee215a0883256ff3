"""The operators that choose records by their keys: those of a split by key, and of semi and anti
joins of pairs. The other columns of a table stay in the program.

Error messages read the record from the local variable `record`.
"""

from __future__ import annotations

import hashlib
from typing import Any, Callable, Iterator

from gristmill._codec import keys
from gristmill._codec.tables import fields_of
from gristmill._codec.types import TAG_MARK
from gristmill._operators.base import Each, Operator
from gristmill._operators.columns import require
from gristmill._operators.each import RowOperator
from gristmill._task.views import Row, View
from gristmill._task.writer import Record, Records, UserFunction

HASH_BYTES = 8
# A key's hash is less than this.
HASHES = 1 << 8 * HASH_BYTES
# The types of keys that `keys.sortable` gives in nanoseconds.
TIMES = {keys.TYPE_NAMES[tag] for tag in (b"l", b"z", b"t", b"p")}


class LeftPairs(Each):
    """Follows a join of pairs with counts, and gives the left pairs with or without a match."""

    resizes = True

    def __init__(self, keeps_matched: bool) -> None:
        self.keeps_matched = keeps_matched

    def apply(self, records: Records) -> Iterator[Record]:
        for key, (value, count) in records:
            if (count is not None) == self.keeps_matched:
                yield key, value


class SplitByColumns(Operator):
    takes_views = True

    def __init__(self, names: list[str], optional: list[str], seed: int, hashes: range) -> None:
        """Keeps the rows whose keys have these `hashes`. A row may lack the `optional` names."""
        self.names = names
        self.required = [name for name in names if name not in optional]
        self.hash_of = hasher(seed)
        self.hashes = hashes
        self.label = f"random_split by {', '.join(names)}"

    def keeps(self, row: Row) -> bool:
        require(self.required, row)
        cells = tuple(map(row.get, self.names))
        key = cells[0] if len(cells) == 1 else cells
        return self.hash_of(key) in self.hashes

    def needs(self, later: set[str] | None, is_cautious: bool) -> set[str] | None:
        return None if later is None else later.union(self.names)

    def write(self, records: Records) -> None:
        self.out.write(self.kept(records))

    def kept(self, records: Records) -> Iterator[Record]:
        for record in records:
            if self.keeps(fields_of(record)):
                yield record

    def write_view(self, view: View) -> None:
        columns = {name: view.columns[name] for name in self.names if name in view.columns}
        rows = View(view.source, view.numbers, columns).records(self.task.streams)
        positions = [n for n, row in enumerate(rows) if self.keeps(row)]
        self.out.write_view(view.with_rows(positions))


class SplitByFunction(RowOperator):
    resizes = True
    may_share_results = False

    def __init__(self, function: UserFunction, seed: int, hashes: range) -> None:
        super().__init__(function)
        self.seed = seed
        self.hashes = hashes

    def apply(self, records: Records) -> Iterator[Record]:
        function = self.function
        hash_of = hasher(self.seed)
        for record in records:
            if hash_of(function(record)) in self.hashes:
                yield record


def hasher(seed: int) -> Callable[[Any], int]:
    """The hash of keys for a seed. It must never change, or users' test data would change."""
    seeded = hashlib.blake2b(f"{seed} ".encode(), digest_size=HASH_BYTES)

    def hash_of(key: Any) -> int:
        state = seeded.copy()
        state.update(spelled(plain_key(key)))
        return int.from_bytes(state.digest(), "little")

    return hash_of


def plain_key(key: Any) -> Any:
    if type(key) in (str, int):
        return key

    classes: set[type] = set()
    plain = keys.sortable(keys.as_tuples(key), [], classes)
    for cls in classes:
        keys.refuse_custom_equality(cls)
    return plain


def spelled(plain: Any) -> bytes:
    """Bytes that are the same for equal keys, such as 1 and 1.0, in any version of Python."""
    if isinstance(plain, str):
        return b"s" + plain.encode("utf-8", "surrogatepass")
    if isinstance(plain, int):
        return b"i%x" % plain
    if isinstance(plain, float):
        return spelled(int(plain)) if plain.is_integer() else b"f" + plain.hex().encode()
    if isinstance(plain, bytes):
        return b"b" + plain
    if not isinstance(plain, tuple):
        # None, or a mark of `keys.sortable`.
        return b"n" if plain is None else b"m"

    is_time = len(plain) == 3 and plain[0] is TAG_MARK and plain[1] in TIMES
    if is_time:
        # Rows of a Parquet file have only microseconds, and must agree with other rows.
        mark, type_name, nanoseconds = plain
        plain = (mark, type_name, nanoseconds // 1000)

    items = map(spelled, plain)
    return b"t" + b"".join(b"%d:%b" % (len(item), item) for item in items)
