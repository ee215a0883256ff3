"""Encodes a column whose cells Arrow would change, such as tuples or arrays.

The program stores it beside the typed columns, and never looks inside. Its side is
runners/src/python/codec/objects.rs.
"""

from __future__ import annotations

import marshal
from typing import Any

from gristmill._codec.tags import with_tags
from gristmill._codec.types import TAG_MARK
from gristmill._codec.values import MARSHAL_VERSION, pickled
from gristmill._script.failures import UserError
from gristmill._script.values import PLAIN


def dump_objects(cells: list[Any]) -> bytes:
    """`tags.loads` gives the cells back."""
    items = with_tags(cells)
    if items is None:
        items = [cell if type(cell) in PLAIN else tag_pickled(cell) for cell in cells]
    return marshal.dumps(items, MARSHAL_VERSION)


def tag_pickled(cell: Any) -> tuple[Any, bytes, bytes]:
    try:
        return TAG_MARK, b"o", pickled([cell])
    except UserError as error:
        # The task has moved on from the cell's row.
        error.has_record = False
        raise
