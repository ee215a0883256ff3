"""Keeps the columns that the function of `map_groups` never reads out of its shuffle.

A function with options gets whole groups, because a skipped group is saved with all its columns.
"""

from __future__ import annotations

from gristmill._codec import arrow, schemas
from gristmill._operators import batches, columns
from gristmill._operators.base import Operator
from gristmill._plan import nodes
from gristmill._plan.graph import Flow
from gristmill._plan.nodes import Node
from gristmill._plan.schema import Resolver

# The results of NumPy are compared with the values of all columns, so it is not among these.
FRAME_FORMATS = ("pandas", "polars")
FORMATS = ("pyarrow", *FRAME_FORMATS)


def unread_columns(call: nodes.Call, group_keys: Node, resolver: Resolver) -> schemas.Columns:
    """The columns that can be dropped without changing the function's results."""
    function = call.function
    assert isinstance(group_keys.operation, nodes.GroupKeys), "it is the input of `MapGroups`"
    key_names = group_keys.operation.key.names
    if not (key_names and call.is_plain and function.format in FORMATS and arrow.is_installed()):
        return {}

    # Only a literal proof is sure to hold in other interpreters too.
    proof = function.proof()
    if not proof.fields or not proof.is_literal:
        return {}

    # If a name is missing, the error should show all columns.
    known = resolver.best_known(group_keys).columns
    if not proof.fields.issubset(known):
        return {}

    needed = proof.fields.union(key_names)
    return {
        name: column
        for name, column in known.items()
        if name not in needed and has_one_simple_type(name, column)
    }


def has_one_simple_type(name: str, column: schemas.Column) -> bool:
    if column.origin != schemas.OF_TABLE or column.varies():
        return False
    field = schemas.field_of(name, column)
    return field is not None and arrow.passes(field.type, arrow.is_simple)


def without_columns(keyed: Flow, unread: schemas.Columns) -> Flow:
    """Drops columns before the operators that give the rows their keys."""
    assert isinstance(keyed.source, Flow), "the keys are in a flow of their own"
    is_strict = False
    narrow = Flow(keyed.source, (columns.Drop(list(unread), is_strict),))
    return Flow(narrow, keyed.operators)


def unpack_for(call: nodes.Call, unread: schemas.Columns) -> Operator:
    """The operator that unpacks the function's results."""
    if not unread or call.function.format not in FRAME_FORMATS:
        return batches.Unpack()

    schema = schemas.empty_batch(unread).schema
    return batches.Unpack(schemas.serialised(schema))
