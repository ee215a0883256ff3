"""Names the kinds of keys. Keys can be equal only if their kinds are of one family.

The names of the families are those of `type_name` in runners/src/python/codec/key/mod.rs.
"""

from __future__ import annotations

from decimal import Decimal
from typing import TYPE_CHECKING, Any

from gristmill._codec import arrow, keys
from gristmill._codec.types import TAG_MARK

if TYPE_CHECKING:
    import pyarrow as pa

NUMBERS = ("bool", "int", "float", "Decimal")
# The kind for each name of `arrow.name_of`.
ARROW_KINDS = {
    **dict.fromkeys(("string", "large_string", "string_view"), "str"),
    **dict.fromkeys(("binary", "large_binary", "binary_view", "fixed_size_binary"), "bytes"),
    **dict.fromkeys(("int", "uint"), "int"),
    **dict.fromkeys(("halffloat", "float", "double"), "float"),
    "bool": "bool",
    "decimal": "Decimal",
    "date": "date",
    "time": "time",
    "timestamp": "datetime",
    "duration": "timedelta",
}


def family_of(kind: str) -> str:
    return "number" if kind in NUMBERS else kind


def kind_of_type(type_: pa.DataType) -> str | None:
    """None for nested and unusual types, whose cells must tell."""
    name = arrow.name_of(type_)
    if name == "dictionary":
        return kind_of_type(type_.value_type)
    if name == "timestamp" and type_.tz:
        return "datetime with a zone"
    return ARROW_KINDS.get(name)


def kind_of(key: Any) -> str:
    if isinstance(key, Decimal):
        return "Decimal"
    return kind_of_plain(keys.sortable(keys.as_tuples(key), [], set()))


def kind_of_plain(plain: Any) -> str:
    if plain is None:
        return "None"
    if type(plain) is not tuple:
        return type(plain).__name__
    if plain and plain[0] is TAG_MARK:
        return str(plain[1])
    if plain and plain[0] is StopIteration:
        return "Decimal"

    families = (family_of(kind_of_plain(item)) for item in plain)
    return f"tuple({', '.join(families)})"
