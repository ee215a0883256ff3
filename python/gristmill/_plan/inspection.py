"""Finds what the cells of a column's origin are: their kinds, their layout, their categories.

The schema answers where it can. Otherwise a job looks at the cells, which calls no function of the
user: the results of a function are stored first. `_operators/surveys.py` has the jobs' operators.
"""

from __future__ import annotations

import contextlib
import operator
import weakref
from dataclasses import replace
from itertools import chain
from typing import Any, Dict, NamedTuple, Sequence, Tuple

from gristmill._client.errors import DataError
from gristmill._codec import arrow, schemas
from gristmill._codec.key_kinds import ARROW_KINDS, kind_of_type
from gristmill._codec.readings import Reading
from gristmill._codec.schemas import Column
from gristmill._operators import each, limits, surveys
from gristmill._operators.base import Operator
from gristmill._plan import inference, nodes
from gristmill._plan.graph import UNKEYED, Files, Flow
from gristmill._plan.nodes import Node
from gristmill._plan.origins import Origin
from gristmill._plan.probing import Prober
from gristmill._plan.reshaped import fields_in
from gristmill._plan.schema import Depth, Resolver

# The rows that are read first, because one of them usually shows that a column is plain text.
SAMPLE_ROWS = 100
PLAIN_NUMBERS = "1234.5"
COMPARISONS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
INFER = {"kind": "infer", "format": None, "decimal": ".", "thousands": None}

Readings = Tuple[Reading, ...]


class Fitting(NamedTuple):
    """The readings that fit all texts of a column, and whether some text is no missing value."""

    readings: Readings
    has_value: bool


# What is known about a source's columns, by their name and the readings that were tried.
Known = Dict[Tuple[str, Readings], Fitting]
remembered: weakref.WeakKeyDictionary[Files, tuple[list[inference.Version], Known]]
remembered = weakref.WeakKeyDictionary()


class Inspector:
    """Serves one action. Files may change between actions."""

    def __init__(self, resolver: Resolver) -> None:
        self.resolver = resolver
        # Without it, as for `explain`, nothing is read.
        self.prober = resolver.sources if isinstance(resolver.sources, Prober) else None
        self.fittings: dict[Node, Known] = {}
        self.surveyed: dict[tuple[Origin, type], list[Any]] = {}

    # What the schema tells.

    def column_of(self, origin: Origin, depth: Depth) -> Column | None:
        """None if its type is not known. A column that does not exist has no fields."""
        if origin.name is None or origin.node.is_cached:
            return None

        schema = self.resolver.schema_of(origin.node, depth)
        if schema.is_closed and origin.name not in schema.columns:
            return Column()
        column = schema.columns.get(origin.name, Column())
        return column if column.fields and arrow.is_installed() else None

    def plain_type_names(self, column: Column) -> list[str] | None:
        """The names of its types, if these tell all about them."""
        known = self.prober.type_names if self.prober else {}
        names = [known.get(field) or schemas.name_of_alias(field) for field in column.fields]
        return names if all(names) else None

    def known_kinds(self, origin: Origin, depth: Depth = Depth.SAMPLE) -> set[str] | None:
        column = self.column_of(origin, depth)
        if column is None:
            return None

        names = self.plain_type_names(column)
        if names is not None:
            return {ARROW_KINDS[name] for name in names if name != "null"}

        kinds = set()
        for field in fields_in("", column):
            if arrow.name_of(field.type) == "null":
                continue
            kind = kind_of_type(field.type)
            if kind is None:
                return None
            kinds.add(kind)
        return kinds

    def is_ordered(self, column: Column) -> bool:
        """Whether one of its types has ordered categories."""
        if self.plain_type_names(column) is not None:
            return False
        return any(getattr(field.type, "ordered", False) for field in fields_in("", column))

    # Jobs.

    def flow_of(self, origin: Origin) -> Flow | None:
        """The records of an origin, if they can be read without calling a function."""
        if not self.prober or origin.node.is_cached:
            return None

        operation = self.resolver.stored.get(origin.node, origin.node.operation)
        if isinstance(operation, nodes.ReadStored):
            return Flow(operation.stored, operation.operators, is_table=operation.is_table)
        if isinstance(operation, nodes.ReadDataset):
            return Flow(operation.pieces, (operation.scan,), is_table=True)
        if not isinstance(operation, nodes.ReadFiles):
            self.resolver.to_inspect.add(origin.node)
            return None

        if self.is_read_once(operation.files) or operation.decoder:
            return None
        files = self.prober.completed(operation)
        if files.name == "csv":
            return Flow(files, (inference.reader_of(files),), is_table=files.is_table())
        return Flow(files, (each.Read(files.name == "parquet"),), is_table=files.is_table())

    def is_read_once(self, files: Files) -> bool:
        assert self.prober
        return files in self.prober.read_once or self.prober.has_pipe(files)

    def run(self, flow: Flow, *operators: Operator, take: int | None = None) -> list[Any]:
        assert self.prober
        return list(self.prober.run(Flow(flow, operators), UNKEYED, take).values())

    def survey(self, origin: Origin, survey: surveys.Survey) -> list[Any] | None:
        """The items of all tasks' results, or None if the origin cannot be read yet."""
        key = (origin, type(survey))
        if key not in self.surveyed:
            flow = self.flow_of(origin)
            if flow is None:
                return None
            results = self.run(narrowed(flow, origin, self.resolver), survey)
            self.surveyed[key] = list(chain.from_iterable(results))
        return self.surveyed[key]

    def kinds_of(self, origin: Origin, depth: Depth) -> set[str] | None:
        """The kinds of its keys, or None if they are not known."""
        kinds = self.known_kinds(origin, depth)
        # A cache may hold cells of CSV beside others.
        is_cached_csv = origin.is_undeclared() and arrow.is_installed()
        if kinds is not None or not (self.resolver.inspects_keys or is_cached_csv):
            return kinds

        found = self.survey(origin, surveys.KeyKinds(origin.name))
        return None if found is None else set(found)

    def dictionaries_of(self, origin: Origin, must_know: bool) -> list[tuple[Any, ...]] | None:
        """Its different lists of ordered categories, or None if they are not known.

        Unless it `must_know`, cells of an unknown type are not looked at.
        """
        assert origin.name is not None, "only columns have categories"
        operation = origin.node.operation
        if isinstance(operation, nodes.ReadStored) and origin.name in operation.schema.categories:
            return operation.schema.categories[origin.name]
        if isinstance(operation, nodes.ReadFiles) and operation.files.name != "parquet":
            return []

        column = self.column_of(origin, Depth.SAMPLE)
        if column is None and not (must_know and arrow.is_installed()):
            return None
        if column is not None and not self.is_ordered(column):
            return []

        found = self.survey(origin, surveys.Dictionaries(origin.name))
        return None if found is None else list(map(tuple, found))

    def fitting(self, origins: Sequence[Origin], candidates: Readings) -> dict[Origin, Fitting]:
        """Tries readings on the texts of these origins. Leaves out those that cannot be read."""
        by_node: dict[Node, list[str]] = {}
        for node, name in dict.fromkeys(origins):
            assert name is not None, "only columns have readings"
            by_node.setdefault(node, []).append(name)

        found = {}
        for node, names in by_node.items():
            flow = self.flow_of(Origin(node, names[0]))
            if flow is None:
                continue

            known = self.known_about(node)
            new_names = [name for name in names if (name, candidates) not in known]
            for name, fitting in self.try_readings(flow, new_names, candidates).items():
                known[name, candidates] = fitting
            found.update({Origin(node, name): known[name, candidates] for name in names})
        return found

    def known_about(self, node: Node) -> Known:
        """What this action has found, and what earlier ones have if the files are unchanged."""
        assert self.prober
        if node in self.fittings:
            return self.fittings[node]

        known: Known = {}
        if isinstance(node.operation, nodes.ReadFiles) and self.prober.is_local:
            files = node.operation.files
            versions = inference.versions_of(files)
            if files in remembered and remembered[files][0] == versions:
                _, known = remembered[files]
            elif versions:
                remembered[files] = (versions, known)
        self.fittings[node] = known
        return known

    def try_readings(
        self, flow: Flow, names: list[str], candidates: Readings
    ) -> dict[str, Fitting]:
        typed = flow.source.settings.get("inferred", ()) if isinstance(flow.source, Files) else ()
        found = {name: Fitting(candidates, has_value=False) for name in names}
        undecided = [name for name in names if name not in typed]
        if not undecided:
            return found

        sample = self.sample_of(flow, undecided)
        for name, texts in zip(undecided, zip(*sample)):
            fits = surveys.Fits(candidates)
            for text in texts:
                fits.add(text)
            found[name] = Fitting(tuple(fits.parsers), fits.has_value)
        if 0 < len(sample) < SAMPLE_ROWS:
            return found

        undecided = [name for name in undecided if found[name].readings]
        plain = {reading for reading in candidates if reading.layout == PLAIN_NUMBERS}
        numeric = [name for name in undecided if plain.intersection(found[name].readings)]
        for name in self.inferred_numbers(flow, numeric):
            found[name] = Fitting(tuple(plain), has_value=True)
            undecided.remove(name)
        if not undecided:
            return found

        survey = surveys.FittingReadings([found[name].readings for name in undecided])
        for task in self.run(flow, surveys.Texts(undecided), survey):
            for name, (layouts, has_value) in zip(undecided, task):
                earlier = found[name]
                readings = [reading for reading in earlier.readings if reading.layout in layouts]
                found[name] = Fitting(tuple(readings), earlier.has_value or has_value)
        return found

    def sample_of(self, flow: Flow, names: list[str]) -> list[list[str | None]]:
        """The texts of the first rows. Empty if the job has met damage, perhaps beyond them."""
        may_defer = False
        head = limits.Head(SAMPLE_ROWS, may_defer)
        try:
            return self.run(flow, surveys.Texts(names), head, take=SAMPLE_ROWS)
        except DataError:
            return []

    def inferred_numbers(self, flow: Flow, names: list[str]) -> list[str]:
        """The columns of CSV that `types="infer"` reads as numbers, which needs no interpreter."""
        assert self.prober
        files = flow.source
        if not (names and isinstance(files, Files) and files.name == "csv"):
            return []

        settings = {**files.settings, "columns": names, "types": dict.fromkeys(names, INFER)}
        types: dict[str, Any] = {}
        # It fails if a file lacks one of the columns.
        with contextlib.suppress(DataError):
            narrow = replace(files, settings=settings)
            types = inference.types_of(narrow, self.prober.run, is_local=False)
        return [name for name in names if types.get(name) in ("int", "float")]


def narrowed(flow: Flow, origin: Origin, resolver: Resolver) -> Flow:
    """Reads only the origin's column, if its source is Parquet."""
    files = flow.source
    if not isinstance(files, Files) or files.name != "parquet" or origin.name is None:
        return flow

    # The program would compare categories as text, and might leave out all rows of a file.
    filters = [
        [condition for condition in conditions if not compares_text(condition)]
        for conditions in files.settings.get("filters") or ()
    ]
    settings = {"columns": [origin.name], "filters": filters if all(filters) else []}
    narrow = replace(files, settings={**files.settings, **settings})
    return replace(flow, source=resolver.sources.completed(nodes.ReadFiles(narrow)))


def compares_text(condition: Any) -> bool:
    _, sign, literals = condition
    return sign in COMPARISONS and isinstance(literals[0], str)
