"""Orders columns by their meaning: numbers and dates in the text of CSV, and ordered categories.

Such a column gets a `Reading`, with which an operator computes the key of a sort or a hidden column
for a total. Its cells stay as they are. All other columns are ordered by the program alone.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any, Iterator, NamedTuple, Sequence

from gristmill._codec.keys import as_tuples
from gristmill._codec.readings import DATE_LAYOUTS, NUMBER_LAYOUTS, Reading
from gristmill._operators import readings
from gristmill._operators.base import Operator
from gristmill._plan import nodes
from gristmill._plan.inspection import PLAIN_NUMBERS, Fitting, Inspector
from gristmill._plan.nodes import Node, Schema
from gristmill._plan.origins import Origin, earlier_columns, origins_of
from gristmill._plan.reshaped import fields_in
from gristmill._plan.schema import Depth, Resolver

NUMBERS = (PLAIN_NUMBERS, "1,234.5", "1.234,5")
# Dates in ISO 8601 need no reading, because their text is in order.
DATES = tuple(layout for layout in DATE_LAYOUTS if layout != "2026-03-01")
CANDIDATES = tuple(map(Reading, (*NUMBERS, *DATES, "clock")))
# The layouts that give one text different meanings, and the arguments that choose between them.
RIVALS = {
    ("1,234.5", "1.234,5"): 'types={{{name!r}: float}} with thousands="," or decimal=","',
    ("31/03/2026", "03/31/2026"): 'types={{{name!r}: (date, "%d/%m/%Y")}}, or "%m/%d/%Y"',
}
FRAME_FORMATS = ("pandas", "polars", "pyarrow")
# Begins the names of the columns that totals read in place of the user's.
HIDDEN = "gristmill.meaning_"


class AmbiguousOrder(ValueError):
    """The cells of a column can be ordered in several ways."""


@dataclass(eq=False, repr=False)
class Ranked(nodes.Transform):
    """Pairs rows with the key of these columns, for `top`, `min` and `max`."""

    names: Sequence[str] = ()


class Orders(NamedTuple):
    # For the columns that are not ordered by their values.
    readings: dict[str, Reading]
    # The columns that may still turn out to have categories, so that tasks must check them.
    doubted: list[str]
    # Why the order of a column is not clear.
    ambiguous: dict[str, AmbiguousOrder]

    def require(self, names: Sequence[str]) -> None:
        for name in names:
            if name in self.ambiguous:
                raise self.ambiguous[name]

    def among(self, names: Sequence[str]) -> dict[str, Reading]:
        return {name: self.readings[name] for name in names if name in self.readings}


def orders_of(
    inspector: Inspector, node: Node, names: Sequence[str], has_checks: bool = True
) -> Orders:
    """The orders of a node's columns. `has_checks` is false if no task can check them."""
    origins = {name: origins_of(inspector.resolver, node, name) for name in names}
    texts = {name: texts_among(inspector, origins[name]) for name in names}
    fittings = inspector.fitting([origin for name in names for origin in texts[name]], CANDIDATES)

    orders = Orders({}, [], {})
    for name in origins:
        dictionaries: list[tuple[Any, ...]] = []
        is_known = True
        is_lenient = False
        for origin in origins[name]:
            must_know = inspector.resolver.inspects_keys
            must_know |= not has_checks and may_have_categories(origin)
            found = inspector.dictionaries_of(origin, must_know)
            inherited = [] if found else inherited_dictionaries(inspector, origin)
            dictionaries += found or inherited
            is_known &= found is not None
            is_lenient |= bool(inherited) or is_cached_category(origin)

        try:
            if dictionaries:
                reading = reading_of_categories(name, dictionaries, is_lenient)
            else:
                reading = reading_of_texts(inspector, name, texts[name], fittings)
        except AmbiguousOrder as error:
            orders.ambiguous[name] = error
            continue

        if reading:
            orders.readings[name] = reading
        elif not is_known:
            orders.doubted.append(name)
    return orders


def is_cached_category(origin: Origin) -> bool:
    operation = origin.node.operation
    return isinstance(operation, nodes.ReadStored) and origin.name in operation.schema.categories


def inherited_dictionaries(inspector: Inspector, last: Origin) -> list[tuple[Any, ...]]:
    """The categories that a column had before functions that see only its values."""
    assert last.name is not None, "only columns have categories"
    found: list[tuple[Any, ...]] = []
    waiting = [last]
    seen = {last}
    while waiting:
        origin = waiting.pop()
        operation = origin.node.operation
        if isinstance(operation, nodes.MapGroups):
            operation = operation.call

        if isinstance(operation, nodes.Call):
            if operation.returns is None and not may_have_categories(origin):
                earlier = origins_of(inspector.resolver, origin.node.inputs[0], str(origin.name))
                waiting += [other for other in earlier if other not in seen]
                seen.update(earlier)
        elif origin is not last and not origin.node.inputs:
            is_list = isinstance(operation, nodes.ReadStored) and not operation.is_table
            if not is_list or is_cached_category(origin):
                found += inspector.dictionaries_of(origin, must_know=False) or ()
    return found


def may_have_categories(origin: Origin) -> bool:
    operation = origin.node.operation
    if isinstance(operation, nodes.ReadStored):
        return operation.is_table
    if isinstance(operation, nodes.MapGroups):
        operation = operation.call
    return isinstance(operation, nodes.Call) and operation.function.format in FRAME_FORMATS


def undeclared_among(inspector: Inspector, origins: list[Origin]) -> list[Origin]:
    """The origins in CSV without a declared type, unless another one makes the column text."""
    undeclared = [origin for origin in origins if origin.is_undeclared()]
    if not undeclared:
        return []

    others = (origin for origin in origins if origin not in undeclared)
    if any("str" in (inspector.known_kinds(origin) or ()) for origin in others):
        return []
    return undeclared


def texts_among(inspector: Inspector, origins: list[Origin]) -> list[Origin]:
    """Those of `undeclared_among` that may have text. Inference or a folder types the others."""
    undeclared = undeclared_among(inspector, origins)
    return [origin for origin in undeclared if "str" in (inspector.known_kinds(origin) or ["str"])]


def reading_of_texts(
    inspector: Inspector, name: str, origins: list[Origin], fittings: dict[Origin, Fitting]
) -> Reading | None:
    if not origins or not inspector.prober:
        return None
    if not all(origin in fittings for origin in origins):
        # A pipe, or the new files of a table, cannot be read first. Each cell then decides.
        return Reading(PLAIN_NUMBERS)

    found = [fittings[origin] for origin in origins]
    if not any(fitting.has_value for fitting in found):
        return None
    return chosen_reading(name, CANDIDATES, found)


def chosen_reading(
    name: str, candidates: Sequence[Reading], fittings: Sequence[Fitting]
) -> Reading | None:
    """The first candidate that fits all texts."""
    layouts = {reading.layout: reading for reading in candidates}
    for fitting in fittings:
        # A source of plain numbers was not asked for the layout that extends theirs.
        fits = {reading.layout for reading in fitting.readings}
        if PLAIN_NUMBERS in fits:
            fits.add("1,234.5")
        layouts = {layout: reading for layout, reading in layouts.items() if layout in fits}

    has_value = any(fitting.has_value for fitting in fittings)
    for rivals, advice in RIVALS.items():
        if has_value and PLAIN_NUMBERS not in layouts and layouts.keys() >= set(rivals):
            first, second = rivals
            raise AmbiguousOrder(
                f"the column {name!r} is text that can be read as {first} or as {second}; "
                f"give read_csv {advice.format(name=name)}, or types={{{name!r}: str}}"
            )
    return next(iter(layouts.values()), None)


def reading_of_categories(
    name: str, dictionaries: list[tuple[Any, ...]], is_lenient: bool = False
) -> Reading | None:
    if all(map(is_sorted, dictionaries)):
        return None
    categories = merged_categories(name, dictionaries)
    return Reading("categories", categories=categories, is_lenient=is_lenient)


def is_sorted(categories: tuple[Any, ...]) -> bool:
    keys = as_tuples(categories)
    try:
        return all(earlier < later for earlier, later in zip(keys, keys[1:]))
    except TypeError:
        return False


def merged_categories(name: str, dictionaries: list[tuple[Any, ...]]) -> tuple[Any, ...]:
    """The only order of all categories that agrees with each dictionary."""
    categories: dict[Any, Any] = {}
    successors: dict[Any, set[Any]] = {}
    predecessors: dict[Any, int] = {}
    for dictionary in dictionaries:
        keys = as_tuples(dictionary)
        categories.update(zip(keys, dictionary))
        for key in keys:
            successors.setdefault(key, set())
            predecessors.setdefault(key, 0)
        for earlier, later in zip(keys, keys[1:]):
            if later not in successors[earlier]:
                successors[earlier].add(later)
                predecessors[later] += 1

    merged = []
    ready = [key for key, count in predecessors.items() if not count]
    while len(ready) == 1:
        key = ready.pop()
        merged.append(categories[key])
        for later in successors[key]:
            predecessors[later] -= 1
            if not predecessors[later]:
                ready.append(later)

    if len(merged) < len(categories):
        problem = "do not say which of them comes first" if ready else "conflict"
        raise AmbiguousOrder(
            f"the column {name!r} has different ordered categories in its inputs, whose orders "
            f"{problem}; give all inputs the same categories, or cast the column to str"
        )
    return tuple(merged)


class Totalling(NamedTuple):
    """An `Aggregate` over hidden columns, and the operators that must surround it."""

    aggregate: nodes.Aggregate
    before: list[readings.Meaning]
    after: list[Operator]
    # For the keys that are not ordered by their values.
    key_readings: dict[str, Reading]
    doubted: list[str]


def totalling_of(inspector: Inspector, aggregate: nodes.Aggregate, input_: Node) -> Totalling:
    extremes = [total.column for total in aggregate.totals if total.function in ("min", "max")]
    sums = [total.column for total in aggregate.totals if total.function in ("sum", "mean", "std")]
    ordered = [*aggregate.keys, *filter(None, extremes)]
    for name in filter(None, sums):
        if any(origin.is_undeclared() for origin in origins_of(inspector.resolver, input_, name)):
            ordered.append(name)
    orders = orders_of(inspector, input_, list(dict.fromkeys(ordered)))

    before: dict[tuple[type, str], readings.Meaning] = {}
    after: list[Operator] = []
    totals = []
    for total in aggregate.totals:
        column = total.column or ""
        is_extreme = total.function in ("min", "max")
        is_sum = total.function in ("sum", "mean", "std")
        reading = orders.readings.get(column)
        if (is_extreme or is_sum) and column in orders.ambiguous:
            if not total.is_lenient:
                raise orders.ambiguous[column]
            reading = Reading("nothing")

        if not reading or not (is_extreme or (is_sum and reading.layout in NUMBER_LAYOUTS)):
            totals.append(total)
            continue

        kind = readings.Candidate if is_extreme else readings.Meaning
        hidden = before.setdefault((kind, column), kind(f"{HIDDEN}{len(before)}", column, reading))
        totals.append(total._replace(column=hidden.name))
        if is_extreme:
            after.append(readings.Winner(total.name, reading))

    # The groups are the same in any order, so keys without a clear order keep that of their text.
    key_readings = orders.among(aggregate.keys)
    inner = replace(aggregate, totals=totals)
    return Totalling(inner, list(before.values()), after, key_readings, orders.doubted)


def with_orders(inspector: Inspector, node: Node, schema: Schema) -> Schema:
    """Adds to the schema of a node that becomes a cache what its origins tell about its columns."""
    resolver = inspector.resolver
    reads_csv = any(files.name == "csv" for files in nodes.files_of(node))
    columns = resolver.schema_of(node, Depth.SAMPLE).columns if reads_csv else schema.columns

    undeclared = set()
    categories = {}
    for name in dict.fromkeys([*columns, *ordered_names(resolver, node)]):
        origins = [Origin(node, name)]
        earlier = earlier_columns(resolver, node, name)
        if earlier is not None:
            origins = [origin for column in earlier for origin in origins_of(resolver, *column)]

        if undeclared_among(inspector, origins):
            undeclared.add(name)

        dictionaries: list[tuple[Any, ...]] = []
        for origin in origins:
            if origin.node.inputs:
                dictionaries += inherited_dictionaries(inspector, origin)
            else:
                dictionaries += inspector.dictionaries_of(origin, must_know=False) or ()
        if dictionaries:
            categories[name] = dictionaries
    return replace(schema, undeclared=frozenset(undeclared), categories=categories)


def ordered_names(resolver: Resolver, last: Node) -> Iterator[str]:
    """The columns with ordered categories in a plan's sources. A function may pass them on."""
    for node in nodes.nodes_of(last):
        if node.inputs:
            continue

        schema = resolver.schema_of(node, Depth.FOOTERS)
        yield from schema.categories
        for name, column in schema.columns.items():
            if any(getattr(field.type, "ordered", False) for field in fields_in(name, column)):
                yield name
