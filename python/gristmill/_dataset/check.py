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
from typing import Any, Callable, Iterator, Mapping, Sequence

from gristmill._client import places
from gristmill._client.errors import CheckError, JobError, UsageError
from gristmill._codec.batches import formatted
from gristmill._connectors.files import OpenFiles
from gristmill._dataset.dataset import Dataset
from gristmill._dataset.sources import from_list
from gristmill._operators.base import Operator
from gristmill._operators.batches import Batches
from gristmill._plan.captures import References
from gristmill._plan.nodes import Call, Head, Node, Sample, Transform, capture_of, nodes_of
from gristmill._script.failures import Unstorable
from gristmill._script.values import shown

# A list of records, or an Arrow batch.
Records = Any
# Maximum shrinking attempts, and maximum records listed in a report.
MAX_SHRINKS = 200
MAX_SHOWN = 10
# Maximum rows of a table that a function is tested with.
MAX_ROWS = 1 << 20
# With at most this many records, each record gets its own split.
MAX_SINGLE_SPLITS = 8
DOUBLE_TOLERANCE = 1e-9
# Tolerance for rounding differences, keyed by the float's size in bytes.
TOLERANCES = {2: 3e-2, 4: 3e-4, 8: DOUBLE_TOLERANCE}
PICKLE_PROTOCOL = 2
PER_RECORD = ("map", "filter", "flat_map", "map_values", "map_batches", "with_column")
BY_KEY = ("reduce_by_key", "aggregate_by_key")


@dataclass
class Function:
    """A user function, with the nodes just before and just after it."""

    name: str
    method: str
    before: Node
    after: Node

    def run_on(self, data: Dataset[Any]) -> Records:
        return rebuilt(self.after, {self.before: data._node}).collect()

    def in_one_task(self, records: Records) -> Records:
        return self.run_on(from_list(records, parts=1))

    def in_splits(self, records: Records) -> Records:
        """Runs the function on several splits, each with a fresh copy of it.

        Each split is twice as long as the previous one.
        """
        starts: Sequence[int]
        if len(records) <= MAX_SINGLE_SPLITS:
            starts = range(len(records) + 1)
        else:
            split_count = len(records).bit_length()
            starts = [2**n - 1 for n in range(split_count + 1)]

        results = []
        for start, end in zip(starts, starts[1:]):
            results += self.in_one_task(records[start:end])
        return results

    def first_apart(self, pairs: Records) -> Records:
        """Runs the function with the first value of each key in one task, and the remaining values
        in another.
        """
        seen = set()
        firsts = []
        others = []
        for pair in pairs:
            key, _ = pair
            if repr(key) in seen:
                others.append(pair)
            else:
                seen.add(repr(key))
                firsts.append(pair)

        first_task = from_list(firsts, parts=1)
        second_task = from_list(others, parts=1)
        return self.run_on(first_task.union(second_task))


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


DETERMINISM_PROBE = Probe(
    PER_RECORD + BY_KEY,
    Function.in_one_task,
    "gives different results for the same input",
    ("of one run", "of another run"),
    "A task may run more than once, so its output must not depend on chance, "
    "on the time or on earlier calls.",
)
SPLITS_PROBE = Probe(
    PER_RECORD,
    Function.in_splits,
    "depends on other records",
    ("of one task", "of several tasks"),
    "A large input is split among tasks and batches, at any record. "
    'If that may change the result, pass allow="splits".',
)
ASSOCIATIVITY_PROBE = Probe(
    BY_KEY,
    Function.first_apart,
    "is not associative",
    ("with all values of a key in one task", "with the first value of a key in another task"),
    "Each task combines its own values, and their results are combined again. "
    "That must give the same as one task.",
)


def check(last: Node, limit: int, allows_splits: bool) -> None:
    # Disable the checkpoint, so that each run really calls the functions.
    place = copy.copy(places.current())
    place._checkpoint = None
    place._watches_state = False

    # Suppress output, because every run would repeat the functions' counters and printed text.
    no_stdout = contextlib.redirect_stdout(io.StringIO())
    no_stderr = contextlib.redirect_stderr(io.StringIO())
    with place, no_stdout, no_stderr:
        sampled_records = samples(last, limit)
        record_count = sum(len(records) for records in sampled_records.values())
        if not record_count:
            raise UsageError("the input has no records to check the Dataset with", code=2)

        sources = {
            node: from_list(records, parts=1)._node for node, records in sampled_records.items()
        }
        sample = rebuilt(last, sources)._node
        inputs: list[tuple[Function, Records]] = []

        # Test determinism first. A random function would fail the other probes too, and state kept
        # in a module may affect only the first runs.
        for function in functions(sample):
            try:
                if takes_batches(function.after):
                    records = first_batch(function.before, MAX_ROWS)
                else:
                    records = Dataset(function.before).collect()
                compare(function, DETERMINISM_PROBE, records, sample)
                inputs.append((function, records))
            except JobError as error:
                if error._caused_by != Unstorable.caused_by:
                    raise

        probes = [ASSOCIATIVITY_PROBE] if allows_splits else [ASSOCIATIVITY_PROBE, SPLITS_PROBE]
        for probe in probes:
            for function, records in inputs:
                if function.method in probe.methods:
                    compare(function, probe, records, sample)
        is_empty = not Dataset(sample).count()

    tested = counted(len(inputs), "function")
    sample_size = counted(record_count, "record")
    findings = [f"found no mistake in {tested} over {sample_size}"]

    all_functions = list(functions(last))
    untested = len(all_functions) - len(inputs)
    if untested:
        findings.append(
            f"left out {counted(untested, 'function')}, because of input_file or of records that "
            "cannot be pickled"
        )

    if is_empty:
        findings.append("the result is empty, so this shows little")
    print(f"gristmill: {'; '.join(findings)}", file=sys.stderr)


def samples(last: Node, limit: int) -> dict[Node, Records]:
    """Takes the first records of each input.

    Sampled records have no file name, so the sample is taken after all operators that need one.
    """
    needed = {last}
    as_tables: set[Node] = set()
    sampled_records: dict[Node, Records] = {}
    for node in reversed(list(nodes_of(last))):
        if node not in needed:
            continue

        if node.inputs and not needs_file(node):
            needed.update(node.inputs)
            if takes_batches(node):
                as_tables.update(node.inputs)
        elif node in as_tables:
            sampled_records[node] = first_batch(node, limit)
        else:
            sampled_records[node] = Dataset(node).take(limit)
    return sampled_records


def needs_file(node: Node) -> bool:
    capture = capture_of(node.operation)
    if capture and "input_file" in References([capture.function]).names:
        return True
    if any(operator.needs_file for operator in operators_of(node)):
        return True
    return any(has_open_files(input_) for input_ in node.inputs)


def operators_of(node: Node) -> tuple[Operator, ...]:
    return node.operation.operators if isinstance(node.operation, Transform) else ()


def has_open_files(node: Node) -> bool:
    operation = node.operation
    is_filter = isinstance(operation, Call) and operation.function.method == "filter"
    if is_filter or isinstance(operation, (Sample, Head)):
        return has_open_files(node.inputs[0])
    return any(isinstance(operator, OpenFiles) for operator in operators_of(node))


def takes_batches(node: Node) -> bool:
    """Whether a node calls a function over tables."""
    if not isinstance(node.operation, Call):
        return False

    function = node.operation.function
    return function.is_batched and (function.format != "list" or function.column is not None)


def first_batch(node: Node, size: int) -> Records:
    """The first records of a node as a typed batch, as a function over tables would get them."""
    takes_tables = True
    batched = node.then(Transform((Batches(size, takes_tables),)))
    batches: Records = Dataset(batched).take(1)
    return batches[0] if batches else []


def functions(last: Node) -> Iterator[Function]:
    for node in nodes_of(last):
        capture = capture_of(node.operation)
        is_stateful = isinstance(node.operation, Call) and node.operation.function.is_stateful
        if capture and capture.method in PER_RECORD + BY_KEY and not is_stateful:
            yield Function(capture.name, capture.method, node.inputs[0], node)


def rebuilt(last: Node, replaced: Mapping[Node, Node]) -> Dataset[Any]:
    """Copies a plan without its caches, substituting the nodes in `replaced`."""
    copies = dict(replaced)
    for node in nodes_of(last, ends=replaced):
        if node not in replaced:
            inputs = tuple(copies[input_] for input_ in node.inputs)
            copies[node] = replace(node, inputs=inputs, is_cached=False)
    return Dataset(copies[last])


def compare(function: Function, probe: Probe, records: Records, last: Node) -> None:
    def final(results: Records) -> Records:
        source = from_list(results, parts=1)._node
        rest_of_job = rebuilt(last, {function.after: source})
        return sorted(rest_of_job, key=repr)

    def differences(subset: Records) -> tuple[Records, Records] | None:
        expected = function.in_one_task(subset)
        actual = probe.run(function, subset)
        if function.method in BY_KEY:
            expected = sorted(expected, key=lambda pair: repr(pair[0]))
            actual = sorted(actual, key=lambda pair: repr(pair[0]))

        # Differing results are fine if the final results agree: a batch function may return partial
        # results that a later step adds up.
        if are_same(expected, actual):
            return None
        if probe is not DETERMINISM_PROBE and are_same(final(expected), final(actual)):
            return None
        return expected, actual

    mismatch = differences(records)
    if mismatch is None:
        return

    size = len(records) // 2
    start = 0
    for _ in range(MAX_SHRINKS):
        if start >= len(records):
            size = size // 2
            start = 0

        if not size:
            break

        fewer = without(records, start, size)
        smaller_mismatch = None

        # An exception on only the smaller input is a different problem, so ignore it.
        with contextlib.suppress(Exception):
            if len(fewer):
                smaller_mismatch = differences(fewer)
        if smaller_mismatch:
            records = fewer
            mismatch = smaller_mismatch
        else:
            start += size

    lines = [f"{function.name} {probe.mistake}"]
    input_size = counted(len(records), "record")
    lines.append(section(f"its input, {input_size}", records))
    for title, result in zip(probe.titles, mismatch):
        lines.append(section(f"result {title}", result))
    lines.append(probe.advice)
    raise CheckError("\n".join(lines), code=6)


def without(records: Records, start: int, size: int) -> Records:
    removed = range(start, start + size)
    kept = [n for n in range(len(records)) if n not in removed]
    if kept and not isinstance(records, list):
        return records.take(kept)
    return [records[n] for n in kept]


def section(title: str, records: Records) -> str:
    records = formatted(records, "list")
    lines = [shown(record) for record in records[:MAX_SHOWN]]
    if len(records) > MAX_SHOWN:
        lines.append(f"(and {len(records) - MAX_SHOWN} more)")
    if not lines:
        lines.append("(nothing)")
    return "\n  ".join([f"{title}:", *lines])


def counted(n: int, noun: str) -> str:
    return f"{n:,} {noun}" if n == 1 else f"{n:,} {noun}s"


def are_same(left: Any, right: Any, tolerance: float = DOUBLE_TOLERANCE) -> bool:
    """Compares values, ignoring the last digits of floats.

    NaN equals NaN. Arrays and plain objects are compared by content.
    """
    if hasattr(left, "__array__") and not isinstance(left, type):
        item_bytes = left.__array__().itemsize
        tolerance = TOLERANCES.get(item_bytes, tolerance)

    left = content(left)
    right = content(right)
    if isinstance(left, float) and isinstance(right, float):
        if math.isnan(left) and math.isnan(right):
            return True
        return math.isclose(left, right, rel_tol=tolerance, abs_tol=tolerance)

    if isinstance(left, dict) and isinstance(right, dict):
        if left.keys() != right.keys():
            return False
        return all(are_same(value, right[key], tolerance) for key, value in left.items())

    if isinstance(left, (list, tuple)) and isinstance(right, (list, tuple)):
        if len(left) != len(right):
            return False
        return all(are_same(a, b, tolerance) for a, b in zip(left, right))
    return bool(left is right or left == right)


def content(value: Any) -> Any:
    if type(value) in (str, bytes, int, float, bool, type(None)):
        return value
    if isinstance(value, (dict, list, tuple, set, frozenset, type)):
        return value

    if hasattr(value, "__array__"):
        return value.__array__().tolist()

    try:
        # Compare the pickled state, because an object without `__eq__` equals only itself.
        reduced = value.__reduce_ex__(PICKLE_PROTOCOL)
    except TypeError:
        # Functions and regex patterns do not support `__reduce_ex__`, so compare them directly.
        return value

    if isinstance(reduced, str):
        return reduced
    _, *state = reduced
    return [list(part) if isinstance(part, Iterator) else part for part in state]
