"""`Dataset.check`: runs each function over a sample in two ways that must agree, as
`gristmill check` does for a job file.
"""

from __future__ import annotations

import contextlib
import copy
import io
import math
import sys
from dataclasses import dataclass, replace
from typing import Any, Callable, Iterator, Mapping

from gristmill._client import places
from gristmill._client.errors import CheckError, JobError, UsageError
from gristmill._codec.batches import formatted
from gristmill._connectors.files import OpenFiles
from gristmill._dataset.dataset import Dataset
from gristmill._dataset.sources import from_list
from gristmill._operators.batches import Batches
from gristmill._plan.captures import References
from gristmill._plan.graph import Flow, Step, flows_of
from gristmill._program.failures import Unstorable
from gristmill._program.values import shown

# A list of records, or an Arrow batch.
Records = Any
# Maximum shrinking attempts, and maximum records listed in a report.
MAX_SHRINKS = 200
MAX_SHOWN = 10
# Maximum rows of a table that a function is tested with.
MAX_ROWS = 1 << 20
# With at most this many records, each record gets its own split.
FEW = 8
# Tolerance for rounding differences, keyed by the float's size in bytes.
TOLERANCES = {2: 3e-2, 4: 3e-4, 8: 1e-9}
PER_RECORD = ("map", "filter", "flat_map", "map_values", "map_batches", "with_column")
BY_KEY = ("reduce_by_key", "aggregate_by_key")


@dataclass
class Function:
    """A user function, with the flows just before and just after it."""

    name: str
    method: str
    before: Flow
    after: Flow

    def of(self, data: Dataset[Any]) -> Records:
        return rebuilt(self.after, {self.before: data._flow}).collect()

    def whole(self, records: Records) -> Records:
        return self.of(from_list(records, parts=1))

    def in_splits(self, records: Records) -> Records:
        """Runs the function on several splits, each with a fresh copy of it.

        Each split is twice as long as the previous one.
        """
        starts = (
            range(len(records) + 1)
            if len(records) <= FEW
            else [2**n - 1 for n in range(len(records).bit_length() + 1)]
        )
        return [
            made
            for start, end in zip(starts, starts[1:])
            for made in self.whole(records[start:end])
        ]

    def first_apart(self, pairs: Records) -> Records:
        """Runs the function with the first value of each key in one task, and the remaining values
        in another.
        """
        firsts = {repr(key): n for n, (key, _) in reversed(list(enumerate(pairs)))}
        own, others = (
            [pair for n, pair in enumerate(pairs) if (firsts[repr(pair[0])] == n) == is_first]
            for is_first in (True, False)
        )
        return self.of(from_list(own, parts=1).union(from_list(others, parts=1)))


@dataclass
class Probe:
    """An alternative way to run functions of these `methods`.

    Its result must match that of a single task.
    """

    methods: tuple[str, ...]
    run: Callable[[Function, Records], Records]
    mistake: str
    titles: tuple[str, str]
    advice: str


AGAIN = Probe(
    PER_RECORD + BY_KEY,
    Function.whole,
    "gives different results for the same input",
    ("of one run", "of another run"),
    "A task may run more than once, so its output must not depend on chance, on the time or on earlier calls.",
)
SPLITS = Probe(
    PER_RECORD,
    Function.in_splits,
    "depends on other records",
    ("of one task", "of several tasks"),
    'A large input is split among tasks and batches, at any record. If that may change the result, pass allow="splits".',
)
APART = Probe(
    BY_KEY,
    Function.first_apart,
    "is not associative",
    ("with all values of a key in one task", "with the first value of a key in another task"),
    "Each task combines its own values, and their results are combined again. That must give the same as one task.",
)


def check(last: Flow, limit: int, allows_splits: bool) -> None:
    # Disable the checkpoint, so that each run really calls the functions.
    place = copy.copy(places.current())
    place._checkpoint = None

    # Suppress output, because every run would repeat the functions' counters and printed text.
    with place, contextlib.redirect_stdout(io.StringIO()), contextlib.redirect_stderr(
        io.StringIO()
    ):
        taken = samples(last, limit)
        if not any(map(len, taken.values())):
            raise UsageError("the input has no records to check the Dataset with", 2)

        sample = rebuilt(
            last, {flow: from_list(records, parts=1)._flow for flow, records in taken.items()}
        )._flow
        inputs: list[tuple[Function, Records]] = []

        # Test determinism first. A random function would fail the other probes too, and state kept
        # in a module may affect only the first runs.
        for function in functions(sample):
            try:
                own: Records = (
                    first_batch(function.before, MAX_ROWS)
                    if has_tables(function.after)
                    else Dataset(function.before).collect()
                )
                compare(function, AGAIN, own, sample)
                inputs.append((function, own))
            except JobError as error:
                if error._caused_by != Unstorable.caused_by:
                    raise

        for probe in [APART] if allows_splits else [APART, SPLITS]:
            for function, records in inputs:
                if function.method in probe.methods:
                    compare(function, probe, records, sample)
        is_empty = not Dataset(sample).count()

    found = [
        f"found no mistake in {counted(len(inputs), 'function')} over {counted(sum(map(len, taken.values())), 'record')}"
    ]
    if untested := len(list(functions(last))) - len(inputs):
        found.append(
            f"left out {counted(untested, 'function')}, because of input_file or of records that cannot be pickled"
        )

    if is_empty:
        found.append("the result is empty, so this shows little")
    print(f"gristmill: {'; '.join(found)}", file=sys.stderr)


def samples(last: Flow, limit: int) -> dict[Flow, Records]:
    """Takes the first records of each input.

    Sampled records have no file name, so the sample is taken after all operators that need one.
    """
    needed = {last}
    as_tables: set[Flow] = set()
    taken: dict[Flow, Records] = {}
    for flow in (flow for flow in reversed(list(flows_of(last))) if flow in needed):
        if flow.parents() and not needs_file(flow):
            needed.update(flow.parents())
            as_tables.update(flow.parents() if has_tables(flow) else ())
        else:
            taken[flow] = (
                first_batch(flow, limit) if flow in as_tables else Dataset(flow).take(limit)
            )
    return taken


def needs_file(flow: Flow) -> bool:
    names = References([flow.given.function]).names if flow.given else ()
    return (
        "input_file" in names
        or any(operator.needs_file for operator in flow.operators)
        or any(map(has_open_files, flow.parents()))
    )


def has_open_files(flow: Flow) -> bool:
    if all(operator.takes_views for operator in flow.operators):
        return isinstance(flow.source, Flow) and has_open_files(flow.source)
    return isinstance(flow.operators[-1], OpenFiles)


def has_tables(flow: Flow) -> bool:
    return any(operator.takes_tables and operator.batch_rows for operator in flow.operators[:1])


def first_batch(flow: Flow, size: int) -> Records:
    """The first records of a flow as a typed batch, as a function over tables would receive them."""
    found: Records = Dataset(Flow(flow, (Batches(size, True),))).take(1)
    return found[0] if found else []


def functions(last: Flow) -> Iterator[Function]:
    for flow in flows_of(last):
        first = (
            flow.source.parents[0]
            if isinstance(flow.source, Step) and flow.source.name in BY_KEY
            else flow
        )
        method = first.given.method if first.given else ""
        if (
            first.given
            and isinstance(first.source, Flow)
            and method in (PER_RECORD if first is flow else BY_KEY)
        ):
            yield Function(first.given.name, method, first.source, flow)


def rebuilt(last: Flow, replaced: Mapping[Flow, Flow]) -> Dataset[Any]:
    """Copies a graph without its caches, substituting the flows in `replaced`."""
    copies = dict(replaced)
    for flow in (flow for flow in flows_of(last) if flow not in replaced):
        parents = tuple(copies[parent] for parent in flow.parents())
        source = (
            replace(flow.source, parents=parents)
            if isinstance(flow.source, Step)
            else next(iter(parents), flow.source)
        )
        copies[flow] = replace(flow, source=source, is_cached=False)
    return Dataset(copies[last])


def compare(function: Function, probe: Probe, records: Records, last: Flow) -> None:
    def final(made: Records) -> Records:
        return sorted(rebuilt(last, {function.after: from_list(made, parts=1)._flow}), key=repr)

    def differences(some: Records) -> tuple[Records, Records] | None:
        one = function.whole(some)
        other = probe.run(function, some)
        if function.method in BY_KEY:
            one, other = (sorted(pairs, key=lambda pair: repr(pair[0])) for pairs in (one, other))

        # Differing results are fine if the final results agree: a batch function may return partial
        # results that a later step adds up.
        is_right = are_same(one, other) or (
            probe is not AGAIN and are_same(final(one), final(other))
        )
        return None if is_right else (one, other)

    two = differences(records)
    if two is None:
        return

    size = len(records) // 2
    at = 0
    for _ in range(MAX_SHRINKS):
        if at >= len(records):
            size = size // 2
            at = 0

        if not size:
            break

        fewer = without(records, at, size)
        found = None

        # An exception on only the smaller input is a different problem, so ignore it.
        with contextlib.suppress(Exception):
            found = differences(fewer) if len(fewer) else None
        records, two, at = (fewer, found, at) if found else (records, two, at + size)

    sections = [
        (f"its input, {counted(len(records), 'record')}", records),
        *zip((f"result {title}" for title in probe.titles), two),
    ]
    raise CheckError(
        "\n".join(
            [f"{function.name} {probe.mistake}", *(section(*one) for one in sections), probe.advice]
        ),
        6,
    )


def without(records: Records, at: int, size: int) -> Records:
    kept = [n for n in range(len(records)) if not at <= n < at + size]
    return (
        records.take(kept) if kept and not isinstance(records, list) else [records[n] for n in kept]
    )


def section(title: str, records: Records) -> str:
    records = formatted(records, "list")
    more = [f"(and {len(records) - MAX_SHOWN} more)"] * (len(records) > MAX_SHOWN)
    return "\n  ".join([f"{title}:", *([*map(shown, records[:MAX_SHOWN]), *more] or ["(nothing)"])])


def counted(n: int, noun: str) -> str:
    return f"{n:,} {noun}{'s' * (n != 1)}"


def are_same(one: Any, other: Any, tolerance: float = TOLERANCES[8]) -> bool:
    """Compares values, ignoring the last digits of floats.

    NaN equals NaN. Arrays and plain objects are compared by content.
    """
    if hasattr(one, "__array__") and not isinstance(one, type):
        tolerance = TOLERANCES.get(one.__array__().itemsize, tolerance)

    one = content(one)
    other = content(other)
    if isinstance(one, float) and isinstance(other, float):
        return math.isclose(one, other, rel_tol=tolerance, abs_tol=tolerance) or (
            math.isnan(one) and math.isnan(other)
        )

    if isinstance(one, dict) and isinstance(other, dict):
        return one.keys() == other.keys() and all(
            are_same(value, other[key], tolerance) for key, value in one.items()
        )

    if isinstance(one, (list, tuple)) and isinstance(other, (list, tuple)):
        return len(one) == len(other) and all(are_same(a, b, tolerance) for a, b in zip(one, other))
    return bool(one is other or one == other)


def content(value: Any) -> Any:
    if type(value) in (str, bytes, int, float, bool, type(None)) or isinstance(
        value, (dict, list, tuple, set, frozenset, type)
    ):
        return value

    if hasattr(value, "__array__"):
        return value.__array__().tolist()

    try:
        # Compare the pickled state, because an object without `__eq__` equals only itself.
        made = value.__reduce_ex__(2)
    except TypeError:
        # Functions and regex patterns do not support `__reduce_ex__`, so compare them directly.
        return value

    return (
        made
        if isinstance(made, str)
        else [list(part) if isinstance(part, Iterator) else part for part in made[1:]]
    )
