"""The logical plan: a graph with a node for each operation that the user has asked for.

A node says what is computed. `schema.py` resolves the columns of nodes, and `lowering.py` decides
how they are computed. Nodes and operations compare by identity.

An operation never changes. Its class is not frozen, because that would add 10 ms to each script.
"""

from __future__ import annotations

import os
from dataclasses import dataclass, field, replace
from typing import Any, Callable, ClassVar, Container, Iterator, NamedTuple, Sequence

from gristmill._calls.function import Function
from gristmill._client import places
from gristmill._client.stored import Stored
from gristmill._codec.conversions import Target
from gristmill._codec.schemas import Columns
from gristmill._connectors.fragments import Scan
from gristmill._operators.base import Operator
from gristmill._plan.captures import FunctionCapture
from gristmill._plan.graph import VALUES, Files


@dataclass(frozen=True)
class Schema:
    """What is known about the columns of a node."""

    columns: Columns = field(default_factory=dict)
    # Whether no other columns can occur.
    is_closed: bool = False
    # The schemas of the input tables, for their metadata. Each is an empty Arrow stream.
    streams: tuple[bytes, ...] = ()
    # Whether the known columns are in the order of the result.
    is_ordered: bool = True
    # For a cache: its columns of CSV whose type nobody has declared, and the categories of its
    # ordered columns. The stored cells do not show either.
    undeclared: frozenset[str] = frozenset()
    categories: dict[str, list[tuple[Any, ...]]] = field(default_factory=dict)


# Nothing is known, as for the results of `map`.
OPEN = Schema(is_ordered=False)


class Operation:
    # Whether its records come from a shuffle, or from a union.
    is_shuffle: ClassVar[bool] = False
    # Whether it may leave out all rows of a file.
    drops_rows: ClassVar[bool] = False


# Sources.


@dataclass(eq=False, repr=False)
class ReadFiles(Operation):
    files: Files
    # Replaces the operator that passes on the records as they are read.
    decoder: Operator | None = None


@dataclass(eq=False, repr=False)
class ReadStored(Operation):
    """A list, a cache, or the result of a job."""

    stored: Stored
    operators: tuple[Operator, ...] = (VALUES,)
    is_table: bool = False
    schema: Schema = OPEN
    # Whether the records were computed from files.
    hides_files: bool = False
    # For a cache: the `sources_of` its plan.
    sources: tuple[Files | str, ...] = ()
    # For a data frame: turns its columns into its own rows, if Python will see their cells.
    to_rows: Operator | None = None


@dataclass(eq=False, repr=False)
class ReadDataset(Operation):
    """A dataset of pyarrow. `pieces` holds its fragments."""

    pieces: Stored
    scan: Scan


# Functions.


@dataclass(eq=False, repr=False)
class Call(Operation):
    """Calls a user's function for each record, batch or group."""

    function: Function
    capture: FunctionCapture
    # Whether the function needs nothing but a loop: it has no options, and is no class.
    is_plain: bool
    # The columns that the user has declared for its results.
    returns: Columns | None = None
    # For a function over batches: the records in each.
    size: int = 0


@dataclass(eq=False, repr=False)
class MapGroups(Operation):
    """Its input is a `GroupKeys`."""

    call: Call
    is_shuffle = True


@dataclass(eq=False, repr=False)
class Transform(Operation):
    """Operators whose results have no known columns, such as those on pairs."""

    operators: tuple[Operator, ...]
    capture: FunctionCapture | None = None


# Columns.


@dataclass(eq=False, repr=False)
class Select(Operation):
    names: list[str]


@dataclass(eq=False, repr=False)
class Drop(Operation):
    names: list[str]
    is_strict: bool


@dataclass(eq=False, repr=False)
class Rename(Operation):
    names: dict[str, str]
    is_strict: bool


@dataclass(eq=False, repr=False)
class Explode(Operation):
    names: list[str]
    keeps_empty: bool
    drops_rows = True


@dataclass(eq=False, repr=False)
class Unnest(Operation):
    names: list[str]
    separator: str | None


@dataclass(eq=False, repr=False)
class Cast(Operation):
    targets: dict[str, Target]
    # The same types as columns. Without pyarrow, lists have no types.
    columns: Columns
    is_strict: bool


@dataclass(eq=False, repr=False)
class Require(Operation):
    """Gives each row these columns, for an action that names them."""

    names: list[str]


@dataclass(eq=False, repr=False)
class AsTables(Operation):
    """Gives the rows their known columns and types, for an action that makes tables."""


# Rows.


@dataclass(eq=False, repr=False)
class Sample(Operation):
    """Chooses rows by the number of their task, as `sample` and `shard` do."""

    operator: Operator
    drops_rows = True


@dataclass(eq=False, repr=False)
class Head(Operation):
    """At least the first n records. It runs as a job of its own, which may stop early."""

    n: int
    drops_rows = True


@dataclass(eq=False, repr=False)
class Limit(Operation):
    """Exactly the first n records of a `Head`."""

    n: int
    is_shuffle = True


@dataclass(eq=False, repr=False)
class Counted(Operation):
    """The same records, stored by a job of their own so that the next node can number them."""

    is_shuffle = True


@dataclass(eq=False, repr=False)
class RowIndex(Operation):
    """Its input is a `Counted`."""

    name: str
    offset: int


@dataclass(eq=False, repr=False)
class SplitByNumber(Operation):
    """One part of a random split of a `Counted`."""

    fractions: list[float]
    part: int
    seed: int
    drops_rows = True


@dataclass(eq=False, repr=False)
class SplitByKey(Operation):
    """One part of a random split: the records whose keys have these hashes."""

    key: Key
    seed: int
    hashes: range
    drops_rows = True


# Shuffles.


@dataclass(eq=False, repr=False)
class Key:
    """What records are sorted, grouped or compared by: a function, columns, or the whole record."""

    capture: FunctionCapture | None = None
    names: list[str] | None = None


@dataclass(eq=False, repr=False)
class Sort(Operation):
    key: Key
    descends: bool | list[bool]
    is_shuffle = True


@dataclass(eq=False, repr=False)
class Distinct(Operation):
    key: Key
    is_shuffle = True
    drops_rows = True


@dataclass(eq=False, repr=False)
class GroupKeys(Operation):
    """Gives each row its key, for one `MapGroups`.

    It is never stored or shared, because stored tables cannot keep their keys.
    """

    key: Key


class Total(NamedTuple):
    """A column of an `Aggregate`. It mirrors `Aggregate` in engine/src/totals/mod.rs."""

    name: str
    function: str
    # None to count rows.
    column: str | None
    # Whether cells that cannot be added give None instead of an error.
    is_lenient: bool = False


@dataclass(eq=False, repr=False)
class Aggregate(Operation):
    """A row for each group, with its keys and its totals. Without keys, all rows are one group."""

    keys: list[str]
    totals: list[Total]
    is_shuffle = True


@dataclass(eq=False, repr=False)
class Shuffle(Operation):
    seed: int
    is_shuffle = True


@dataclass(eq=False, repr=False)
class Repartition(Operation):
    parts: int
    # Whether the records may be read back as Python's values.
    keeps_rows: bool = True
    is_shuffle = True


@dataclass(eq=False, repr=False)
class SortByFolder(Operation):
    """Sorts rows by the columns of `partition_by`. `columns` names the items of tuples."""

    keys: list[str]
    columns: Sequence[str]
    keeps_rows: bool
    is_shuffle = True


@dataclass(eq=False, repr=False)
class Union(Operation):
    is_shuffle = True


@dataclass(eq=False, repr=False)
class ByKey(Operation):
    """Passes pairs through `before`, and then reduces the values of each key."""

    name: str
    before: tuple[Operator, ...]
    reduce: Callable[..., Any]
    # The user's functions in `before` and in `reduce`.
    capture: FunctionCapture | None = None
    reduce_capture: FunctionCapture | None = None
    is_shuffle = True


@dataclass(eq=False, repr=False)
class JoinPairs(Operation):
    how: str
    is_shuffle = True


@dataclass(eq=False, repr=False)
class JoinRows(Operation):
    how: str
    left_keys: list[str]
    right_keys: list[str]
    suffix: str
    is_shuffle = True
    drops_rows = True

    def shared_keys(self) -> set[str]:
        """The keys that have one name on both sides. The result has each of them once."""
        return {left for left, right in zip(self.left_keys, self.right_keys) if left == right}


@dataclass(eq=False, repr=False)
class SemiJoin(Operation):
    """The left rows with a match, or those without. Its right input has only distinct keys."""

    left_keys: list[str]
    right_keys: list[str]
    is_anti: bool
    is_shuffle = True
    drops_rows = True


@dataclass(eq=False, repr=False)
class Node:
    operation: Operation
    inputs: tuple[Node, ...] = ()
    # Whether the next action that needs the records stores them.
    is_cached: bool = False
    # The places of the `with` statements that were active when the node was created.
    created_within: tuple[places.Place, ...] = field(default_factory=places.within)
    # The method that has chosen or ordered its records with a seed of this process, if any.
    unseeded_method: str = ""
    # The seed and the hashes of each split by key that all of its records have passed.
    splits: frozenset[tuple[int, range]] = frozenset()

    def __post_init__(self) -> None:
        """Inherits these facts, because a cache forgets its inputs."""
        for input_ in self.inputs:
            self.unseeded_method = self.unseeded_method or input_.unseeded_method

        splits = [input_.splits for input_ in self.inputs]
        if isinstance(self.operation, Union):
            self.splits = frozenset.intersection(*splits)
        else:
            self.splits = self.splits.union(*splits)

    def then(self, operation: Operation) -> Node:
        # A function with state has to see all records, in order.
        is_stateful = isinstance(operation, Call) and operation.function.is_stateful
        input_ = Node(Repartition(1), (self,)) if is_stateful else self
        return Node(operation, (input_,))

    def replace_by(self, stored: ReadStored) -> None:
        """Makes the node read its cache.

        This frees its inputs and their files, unless the user still references them.
        """
        self.operation = stored
        self.inputs = ()
        self.is_cached = False


def nodes_of(last: Node, ends: Container[Node] = ()) -> Iterator[Node]:
    """Yields `last` and its ancestors once each, inputs first. It does not go beyond `ends`.

    Iterative, because a user's loop may have chained thousands of nodes.
    """
    seen: set[Node] = set()
    # Each node, and whether its inputs have been yielded.
    stack = [(last, False)]
    while stack:
        node, is_ready = stack.pop()
        if is_ready:
            yield node
        elif node not in seen:
            seen.add(node)
            stack.append((node, True))
            if node not in ends:
                stack += [(input_, False) for input_ in reversed(node.inputs)]


def capture_of(operation: Operation) -> FunctionCapture | None:
    """The user's function that an operation calls first."""
    if isinstance(operation, (Call, Transform, ByKey)):
        return operation.capture
    if isinstance(operation, MapGroups):
        return operation.call.capture
    if isinstance(operation, (Sort, Distinct, GroupKeys, SplitByKey)):
        return operation.key.capture
    return None


def captures_of(operation: Operation) -> list[FunctionCapture]:
    second = operation.reduce_capture if isinstance(operation, ByKey) else None
    return [capture for capture in (capture_of(operation), second) if capture]


def files_of(last: Node) -> list[Files]:
    operations = [node.operation for node in nodes_of(last)]
    sources = [operation.files for operation in operations if isinstance(operation, ReadFiles)]
    return list(dict.fromkeys(sources))


def sources_of(last: Node) -> tuple[Files | str, ...]:
    """The files of a plan, and the origins of its lists and datasets, also behind its caches."""
    sources: list[Files | str] = []
    for node in nodes_of(last):
        operation = node.operation
        if isinstance(operation, ReadFiles):
            sources.append(replace(operation.files, owner=None))
        elif isinstance(operation, ReadStored):
            sources += operation.sources or [operation.stored.origin]
        elif isinstance(operation, ReadDataset):
            # The paths of its fragments may be relative.
            sources.append(f"{operation.pieces.origin} in {os.getcwd()}")
    return tuple(dict.fromkeys(sources))


def hides_files(operation: Operation) -> bool:
    """Whether its records come from files that the plan does not name."""
    if isinstance(operation, ReadStored):
        return operation.hides_files
    return isinstance(operation, ReadDataset)


def reads_files(last: Node) -> bool:
    operations = [node.operation for node in nodes_of(last)]
    return bool(files_of(last)) or any(map(hides_files, operations))
