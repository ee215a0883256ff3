"""Lowers the joins of pairs and of rows, and semi and anti joins.

If `matching.py` says that the text of a key must be read as another type, the side gets a hidden
column with that key, and its own column stays as it is.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, Callable

from gristmill._codec.readings import Reading
from gristmill._codec.schemas import Column
from gristmill._operators import columns, groups, joins, readings
from gristmill._operators.base import Operator
from gristmill._plan import nodes
from gristmill._plan.graph import VALUES, Files, Flow, Step
from gristmill._plan.matching import Match, match_of
from gristmill._plan.nodes import Node, Schema
from gristmill._plan.origins import Origin
from gristmill._plan.schema import Depth, renamed, suffixed_names

if TYPE_CHECKING:
    from gristmill._plan.lowering import Lowering

# Begin the names of hidden columns: the keys that were read from text, and the right side's keys.
READ_KEY = "gristmill.read_key_"
RIGHT_KEY = "gristmill.right_key_"


@dataclass
class Side:
    """One side of a join of rows, while it gains hidden columns."""

    flow: Flow
    keys: list[str]
    # Whether a row that lacks a key fails.
    needs_keys: bool
    schema: Schema = nodes.OPEN
    hidden: list[str] = field(default_factory=list)

    def read_key(self, position: int, reading: Reading, name: str) -> None:
        self.flow = Flow(self.flow, (readings.MatchingKey(name, self.keys[position], reading),))
        self.schema = replace(self.schema, columns={**self.schema.columns, name: Column()})
        self.keys[position] = name
        self.hidden.append(name)

    def hide(self, old_name: str, name: str) -> None:
        is_strict = False
        self.flow = Flow(self.flow, (unlabelled(columns.Rename({old_name: name}, is_strict)),))
        self.schema = replace(self.schema, columns=renamed(self.schema.columns, {old_name: name}))
        self.keys = [name if key == old_name else key for key in self.keys]
        self.hidden.append(name)

    def is_plain_parquet(self) -> bool:
        """Whether its rows come straight from Parquet files that all have the same columns."""
        files = self.flow.source
        is_parquet = isinstance(files, Files) and files.name == "parquet"
        return is_parquet and self.schema.is_closed and not unseen_names(self.schema)

    def ended(self) -> Flow:
        end = joins.Side.of(self.keys, self.needs_keys, unseen_names(self.schema))
        return Flow(self.flow, (end,))


def side_of(lowering: Lowering, keys: list[str], node: Node, flow: Flow) -> Side:
    flow, needs_keys = lowering.with_keys(keys, node, flow)
    return Side(flow, list(keys), needs_keys)


def matches_of(
    lowering: Lowering, join: nodes.JoinRows | nodes.SemiJoin, node: Node
) -> list[Match]:
    left, right = node.inputs
    return [
        match_of(lowering.inspector, Origin(left, left_key), Origin(right, right_key))
        for left_key, right_key in zip(join.left_keys, join.right_keys)
    ]


def join_pairs(lowering: Lowering, join: nodes.JoinPairs, node: Node, *sides: Flow) -> Flow:
    # Each input only checks that its records are pairs. A list before it need not be stored again.
    left, right = (
        Origin(pairs.inputs[0] if pairs.inputs else pairs, None) for pairs in node.inputs
    )
    operator = groups.Join(join.how)
    operator.trusts_keys = match_of(lowering.inspector, left, right).is_checked

    broadcast = None if join.how == "full" else join.how
    return Flow(Step(name_of_join(join.how), sides, operator, broadcast))


def join_rows(lowering: Lowering, join: nodes.JoinRows, node: Node, *flows: Flow) -> Flow:
    schemas = [lowering.resolver.schema_of(input_, Depth.ALL) for input_ in node.inputs]
    left = side_of(lowering, join.left_keys, node.inputs[0], flows[0])
    right = side_of(lowering, join.right_keys, node.inputs[1], flows[1])
    left.schema, right.schema = schemas
    check_suffixed(suffixed_names(join, left.schema, right.schema), left.schema, right.schema)

    after: list[Operator] = []
    matches = matches_of(lowering, join, node)
    for position, match in enumerate(matches):
        name = join.left_keys[position]
        if any(match.readings) and name == right.keys[position]:
            right_name = f"{RIGHT_KEY}{position}"
            right.hide(name, right_name)
            if join.how in ("right", "full"):
                after.append(readings.SharedKey(name, right_name, join.how == "full"))

        for word, side, reading in zip(("left", "right"), (left, right), match.readings):
            if reading:
                side.read_key(position, reading, f"{READ_KEY}{word}_{position}")

    merge = merge_for(replace(join, left_keys=left.keys, right_keys=right.keys), left, right)
    merge.trusts_keys = all(match.is_checked for match in matches)
    step = step_of(merge, left, (left.ended(), right.ended()))
    flow = Flow(step, (VALUES,), is_table=left.flow.is_table or right.flow.is_table)
    if after:
        flow = Flow(flow, tuple(after))
    return without(flow, left.hidden + right.hidden)


def semi_join(lowering: Lowering, join: nodes.SemiJoin, node: Node, *flows: Flow) -> Flow:
    """The right side has only its key columns."""
    left = side_of(lowering, join.left_keys, node.inputs[0], flows[0])
    right = side_of(lowering, join.right_keys, node.inputs[1], flows[1])
    left.schema = lowering.resolver.best_known(node.inputs[0])
    matches = matches_of(lowering, join, node)
    for position, match in enumerate(matches):
        for word, side, reading in zip(("left", "right"), (left, right), match.readings):
            if reading:
                side.read_key(position, reading, f"{READ_KEY}{word}_{position}")

    columns_to_announce = ()
    only_filters = True
    left_end = joins.Side.of(left.keys, left.needs_keys, columns_to_announce)
    right_end = joins.Side(right.keys, right.needs_keys, columns_to_announce, only_filters)
    sides = (Flow(left.flow, (left_end,)), Flow(right.flow, (right_end,)))

    how = "anti" if join.is_anti else "semi"
    merge = joins.JoinRows(how, left.keys, right.keys, "_right")
    merge.trusts_keys = all(match.is_checked for match in matches)
    step = step_of(merge, left, sides)
    return without(Flow(step, (VALUES,), is_table=left.flow.is_table), left.hidden)


def step_of(merge: joins.JoinRows, left: Side, sides: tuple[Flow, Flow]) -> Step:
    broadcast = merge.broadcast()
    streams_left = broadcast in ("inner", "left") and left.is_plain_parquet()
    return Step(name_of_join(merge.how), sides, merge, broadcast, streams_left)


def without(flow: Flow, hidden: list[str]) -> Flow:
    is_strict = False
    return Flow(flow, (unlabelled(columns.Drop(hidden, is_strict)),)) if hidden else flow


def unlabelled(operator: Operator) -> Operator:
    """Hides an operator from `explain`, because the user has not asked for it."""
    operator.label = ""
    return operator


def unseen_names(schema: Schema) -> list[str]:
    """The names that a side of a join must announce, because its rows may not show them all."""
    if any(column.varies() or not column.fields for column in schema.columns.values()):
        return list(schema.columns)
    return []


def merge_for(join: nodes.JoinRows, left_side: Side, right_side: Side) -> joins.JoinRows:
    left = left_side.schema
    right = right_side.schema
    contested = suffixed_names(join, left, right) if right.is_closed else left.columns
    rare_names = [name for name in contested if left.columns[name].may_be_absent]
    has_open_left = not left.is_closed
    return joins.JoinRows(
        join.how, join.left_keys, join.right_keys, join.suffix, rare_names, has_open_left
    )


def check_suffixed(suffixed: dict[str, str], left: Schema, right: Schema) -> None:
    for name in suffixed.values():
        is_taken = name in left.columns or (name in right.columns and name not in suffixed)
        if is_taken:
            raise ValueError(
                f"the join would give a row two columns {name!r}; "
                "rename one, or choose another suffix"
            )


def name_of_join(how: str) -> str:
    return "join" if how == "inner" else f"{how}_join"


METHODS: dict[type[nodes.Operation], Callable[..., Flow]] = {
    nodes.JoinPairs: join_pairs,
    nodes.JoinRows: join_rows,
    nodes.SemiJoin: semi_join,
}
