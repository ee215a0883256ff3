"""Random programs of Datasets, what plain Python says they give, and smaller forms of them."""

from __future__ import annotations

import copy
import csv
import gzip
import io
import json
import os
import random
import re
from collections import Counter
from itertools import islice
from pathlib import Path
from typing import Any, Callable, Iterator, NamedTuple

import gristmill as gm
import pyarrow as pa
import pyarrow.dataset as ds
import pyarrow.parquet as pq
from functions import METHODS, Function
from operations import ACTIONS, KEEPS, OF_ROWS, SETS, TRANSFORMATIONS, Operation, Pairs, shown, tenths, weight_of

# Their results depend on the borders of tasks, so only the places are compared with each other.
UNPREDICTED = {
    "sample of half": Operation(lambda d, _: d.sample(0.5, seed=3), lambda x, _: x),
    "sizes of batches": Operation(lambda d, _: d.map_batches(lambda batch: [(len(batch), batch[0][1])], size=11), lambda x, _: x),
    "rounded sums": Operation(lambda d, _: d.map_values(tenths).reduce_by_key(lambda a, b: a + b), lambda x, _: x),
    "order of a shuffle": Operation(lambda d, _: d.shuffle(2).limit(9), lambda x, _: x),
}
OPERATIONS = {**TRANSFORMATIONS, **UNPREDICTED, "few": Operation(lambda d, _: d.limit(9), lambda x, _: x[:9], KEEPS, True)}
# They need only this many records.
LIMITS = {"limit": 200, "few": 9, "take": 50, "first": 1, "take 7": 7}
BINARY = {name for name in OPERATIONS if "join" in name} | {"union"}
SOURCES = ["list", "list", "range", "text", "gzip", "open", "json", "csv", "parquet", "parquet", "dataset"]
TABLES = ("json", "csv", "parquet", "dataset")
WRITES = ["write_text", "write_json", "write_csv", "write_parquet", "partition_by", "append", "to_arrow"]
IN_TASK = [{"retries": 1}, {"on_error": "skip"}, {"on_error": "skip"}, {"on_error": "skip", "version": "1"}, {"stateful": False}]
IN_ACTORS = [{"concurrency": 3}, {"concurrency": 1}, {"interpreters": 2}, {"timeout": 600}, {"rate": "100000/s"}, {"max_pause": 1}]


class Step(NamedTuple):
    """A source with its size, or an operation on the results of earlier steps."""

    what: str | Function
    inputs: tuple[int, ...] = ()
    size: int = 0
    # For a source of rows: names from `OF_ROWS`, each with whether its functions are hidden from the proof of their columns.
    of_rows: tuple[tuple[str, bool], ...] = ()


class Program(NamedTuple):
    steps: tuple[Step, ...]
    # Each action with the step that it reads.
    actions: tuple[tuple[str, int], ...]

    def __str__(self) -> str:
        lines = [
            f"d{n} = {what!r} of {', '.join(f'd{own}' for own in inputs) or size} {of_rows or ''}"
            for n, (what, inputs, size, of_rows) in enumerate(self.steps)
        ]
        return "\n".join([*lines, *(f"{name} of d{step}" for name, step in self.actions)])


class Seen(NamedTuple):
    """What an action has given. For plain Python, None stands for what it cannot predict."""

    records: list[str] | None
    error: str | None = None
    counters: dict[str, int] | None = None
    skipped: list[str] | None = None
    # The bytes of each file, or the schema.
    output: dict[str, Any] | None = None


def function_of(chance: random.Random) -> Function:
    method = chance.choice(list(METHODS))
    style = chance.choices(
        ["plain", "generator", "awaitable", "class", "async"], [12, 5 * (method in ("flat_map", "map_batches")), 1, 1, 1]
    )[0]
    options = {**chance.choice([{}, {}, *IN_TASK]), **(chance.choice(IN_ACTORS) if chance.random() < 0.1 else {})}
    options.update({"keep": True} if style == "class" and chance.random() < 0.5 else {})
    options.update({"save": "rows"} if method == "map_batches" and chance.random() < 0.4 else {})
    fails = chance.choice([0, 5, 23] if "on_error" in options else [0, 0, 0, 0, 0, 61])
    return Function(method, style, tuple(options.items()), chance.random() < 0.3, fails)


def source_of(chance: random.Random) -> Step:
    what, size = chance.choice(SOURCES), chance.choice([0, 3, 40, 40, 120, 120])
    names = chance.choices(list(OF_ROWS), k=chance.randint(0, 4 if what in ("parquet", "dataset") else 1) * (what in TABLES))
    return Step(what, (), size, tuple((name, chance.random() < 0.4) for name in names))


def drawn(seed: object) -> Program:
    chance = random.Random(str(seed))
    steps = [source_of(chance) for _ in range(chance.choice([1, 1, 2]))]
    for _ in range(chance.randint(2, 7)):
        what = function_of(chance) if chance.random() < 0.45 else chance.choice([*OPERATIONS, "cache", "cache", "union", "few"])
        first = len(steps) - 1 if chance.random() < 0.85 else chance.randrange(len(steps))
        steps.append(Step(what, (first, chance.randrange(len(steps)))[: 1 + (what in BINARY)]))
    names = [*ACTIONS, *WRITES, *WRITES, *["collect", "take 7", "take"] * 3]
    read = [len(steps) - 1, *(chance.randrange(len(steps)) for _ in range(chance.choice([0, 0, 1, 2])))]
    program = Program(tuple(steps), tuple((chance.choice(names), step) for step in read))
    # Shards are refused after a sample without a seed.
    operations = {*(step.what for step in steps), *(name for step in steps for name, _ in step.of_rows)}
    if {"sample", "shard"} <= operations:
        return drawn(f"{seed}'")
    try:
        Plain(program).predicted()
    except OverflowError:
        return drawn(f"{seed}'")
    return program


def smaller(program: Program) -> Iterator[Program]:
    """Programs with an action, a step, a feature of a function or half of a source less."""
    steps, actions = program
    for n in range(len(actions)) if len(actions) > 1 else ():
        yield Program(steps, actions[:n] + actions[n + 1 :])
    for n, (what, inputs, size, of_rows) in enumerate(steps):
        if inputs or not any(n in step.inputs for step in steps) and n not in dict(actions).values():
            moved = [own - (own > n) if own != n else (*inputs, 0)[0] for own in range(len(steps))]
            rest = [step._replace(inputs=tuple(moved[own] for own in step.inputs)) for step in steps[:n] + steps[n + 1 :]]
            yield Program(tuple(rest), tuple((name, moved[step]) for name, step in actions))
        simpler = [what._replace(**{name: own}) for name, own in Function._field_defaults.items()] if isinstance(what, Function) else []
        fewer = [Step(what, inputs, size, of_rows[:at] + of_rows[at + 1 :]) for at in range(len(of_rows))]
        for step in [*(Step(own, inputs) for own in simpler), *fewer, Step(what, inputs, size // 2, of_rows)]:
            if step != steps[n]:
                yield Program((*steps[:n], step, *steps[n + 1 :]), actions)


def pairs_of(step: Step, number: int) -> Pairs:
    return [(n * 7919 % (5 + 4 * number), n * (3 + number) % 101) for n in range(step.size)]


def row_of(pair: tuple) -> dict[str, Any]:
    return {"key": shown(pair[0]), "n": weight_of(pair), "odd": weight_of(pair) % 2}


class Plain:
    """Runs a program with lists and generators."""

    def __init__(self, program: Program) -> None:
        self.steps, self.actions = program
        # Whether the order of each step's records is known, and whether the records are.
        self.is_ordered: list[bool] = []
        self.is_known: list[bool] = []
        for what, inputs, *_ in self.steps:
            operation = OPERATIONS[what] if inputs and isinstance(what, str) else Operation(print, print)
            keeps = operation.order == KEEPS and (operation.needs_order or all(self.is_ordered[own] for own in inputs))
            self.is_ordered.append(keeps or operation.order == SETS)
            self.is_known.append(what not in UNPREDICTED and all(self.is_known[own] for own in inputs))

    def is_sorted_first(self, step: int, needs_order: bool) -> bool:
        return needs_order and not self.is_ordered[step]

    def needed(self, step: int) -> set[int]:
        return {step}.union(*map(self.needed, self.steps[step].inputs))

    def predicted(self) -> list[Seen]:
        return [self.action(name, step) if self.is_known[step] else Seen(None) for name, step in self.actions]

    def action(self, name: str, step: int) -> Seen:
        self.lists: dict[int, Pairs] = {}
        self.counters: Counter[str] = Counter()
        self.skipped: list[str] = []
        # Whether it is known which records the functions get.
        self.is_exact = True
        self.readers = Counter(own for n in self.needed(step) for own in self.steps[n].inputs)
        # A Dataset that a sample reads is computed for each of its readers.
        is_counted = max(self.readers.values(), default=1) == 1 or "sample" not in (self.steps[n].what for n in self.needed(step))
        is_counted &= "used twice" not in (self.steps[n].what for n in self.needed(step)) or "sample" not in (
            own.what for own in self.steps
        )
        is_counted &= not any(self.steps[n].of_rows for n in self.needed(step))
        try:
            pairs = self.input(step, name not in ("collect", "count", *WRITES), LIMITS.get(name))
        except ValueError:
            return Seen(None, "ValueError" if self.is_exact else None)
        if name in WRITES:
            records = sorted(map(shown, map(row_of, pairs)))
        elif name in ("first", "mean", "min", "max", "reduce") and not pairs:
            return Seen(None, "ValueError")
        else:
            records = list(map(shown, ACTIONS[name].on_list(pairs, []) if name in ACTIONS else pairs))
        records = sorted(records) if name == "collect" and not self.is_ordered[step] else records
        return Seen(records, None, dict(self.counters), sorted(self.skipped)) if self.is_exact and is_counted else Seen(records)

    def input(self, step: int, needs_order: bool, most: int | None) -> Pairs:
        if self.is_sorted_first(step, needs_order):
            return sorted(self.whole(step), key=shown)[:most]
        return self.whole(step) if most is None else list(islice(self.lazily(step), most))

    def lazily(self, step: int) -> Iterator[tuple]:
        """Functions for single records are called only as far as their results are needed."""
        what, inputs, *_ = self.steps[step]
        if isinstance(what, Function) and what.method != "map_batches" and self.readers[step] <= 1:
            return self.called(step, what, self.lazily(inputs[0]))
        self.is_exact &= not inputs or not any(isinstance(self.steps[n].what, Function) for n in self.needed(step))
        return iter(self.whole(step))

    def whole(self, step: int) -> Pairs:
        if step not in self.lists:
            what, inputs, _, of_rows = self.steps[step]
            if isinstance(what, Function):
                self.lists[step] = list(self.called(step, what, iter(self.whole(inputs[0]))))
            elif inputs:
                first = self.input(inputs[0], OPERATIONS[what].needs_order, LIMITS.get(what))
                self.lists[step] = OPERATIONS[what].on_list(first, self.whole(inputs[-1]) if what in BINARY else [])
            else:
                self.lists[step] = pairs_of(self.steps[step], step)
                for name, _ in of_rows:
                    self.lists[step] = OF_ROWS[name].on_list(self.lists[step], [])
            if len(self.lists[step]) > 3000:
                raise OverflowError
        return self.lists[step]

    def called(self, step: int, function: Function, pairs: Iterator[tuple]) -> Iterator[tuple]:
        # Such a generator yields its first result before it counts or fails, and a limit may end it there.
        early = int((function.method, function.style, function.options) == ("flat_map", "generator", ()))
        for pair in pairs:
            yield from METHODS["flat_map"](pair)[:early]
            if function.fails_at(pair[1]):
                if ("on_error", "skip") not in function.options:
                    raise ValueError
                self.skipped.append(shown(pair))
                if len(self.skipped) > 300:
                    raise OverflowError
                continue
            self.counters[f"calls:d{step}"] += 1
            made = METHODS[function.method](pair[1] if function.method == "map_values" else pair)
            forms = {"filter": [pair] * bool(made), "flat_map": made, "map_values": [(pair[0], made)]}
            yield from forms.get(function.method, [made])[early:]


def write_sources(program: Program, folder: str) -> None:
    """Each source of files has three, the last of them small."""
    for number, step in enumerate(program.steps):
        pairs = pairs_of(step, number)
        parts = pairs[: step.size // 2], pairs[step.size // 2 : -1], pairs[step.size // 2 :][-1:]
        for n, part in enumerate(parts if not step.inputs and step.what not in ("list", "range") else ()):
            path = Path(folder, f"d{number}", f"{n}.{step.what}")
            path.parent.mkdir(parents=True, exist_ok=True)
            lines = [json.dumps({"k": k, "v": v}) if step.what == "json" else f"{k},{v}" for k, v in part]
            text = "".join(f"{line}\n" for line in ["k,v"] * (step.what == "csv") + lines).encode()
            path.write_bytes(gzip.compress(text) if step.what == "gzip" else text)
            if step.what in ("parquet", "dataset"):
                pq.write_table(pa.table({name: pa.array([pair[n] for pair in part], pa.int64()) for n, name in enumerate("kv")}), path)


def source(step: Step, number: int, folder: str) -> Any:
    path, pairs = f"{folder}/d{number}", pairs_of(step, number)
    if step.what in ("list", "range"):
        return gm.from_list(pairs, parts=3) if step.what == "list" else gm.from_list(range(step.size), parts=2).map(pairs.__getitem__)
    if step.what in ("text", "gzip", "open"):
        lines = gm.open_files(path).flat_map(io.TextIOWrapper) if step.what == "open" else gm.read_text(path)
        return lines.map(lambda line: tuple(map(int, line.split(","))))
    rows = getattr(gm, f"read_{step.what}")(
        in_buffers(path) if step.what == "dataset" else path, **({"types": {"k": int, "v": int}} if step.what == "csv" else {})
    )
    for name, is_hidden in step.of_rows:
        rows = OF_ROWS[name].on_dataset(rows, hidden if is_hidden else lambda function: function)
    # Rows stay in Arrow only on their way to something that takes tables.
    return (rows.repartition(2) if step.of_rows else rows).map(lambda row: (row["k"], row["v"]))


def in_buffers(folder: str) -> ds.Dataset:
    """A dataset whose fragments have the bytes of their files, because the sandbox of a worker hides the files."""
    fragments = [ds.ParquetFileFormat().make_fragment(pa.py_buffer(path.read_bytes())) for path in sorted(Path(folder).iterdir())]
    return ds.FileSystemDataset(fragments, fragments[0].physical_schema, ds.ParquetFileFormat())


def hidden(function: Callable[[Any], Any]) -> Callable[[Any], Any]:
    return lambda *rows: function(*rows)


def built(program: Program, folder: str) -> Callable[[int, bool], Any]:
    """Builds the Datasets of a program, whose sources are in `folder`. The result gives that of a step."""
    plain, datasets = Plain(program), []

    def input_(step: int, needs_order: bool) -> Any:
        return datasets[step].sort_by(shown) if plain.is_sorted_first(step, needs_order) else datasets[step]

    for number, step in enumerate(program.steps):
        what, inputs, *_ = step
        if isinstance(what, Function):
            changes = what.method == "map" and what.fails == 5 and "on_error" in dict(what.options)
            data = datasets[inputs[0]].map(copy.deepcopy) if changes else datasets[inputs[0]]
            options = {**dict(what.options), **({"size": 7} if what.method == "map_batches" else {})}
            options = {name: value for name, value in options.items() if name != "keep" or what.style == "class"}
            options.update({"version": f"{what} {number}"} if "version" in options else {})
            # The few records that reach a function may all be ones on which it fails.
            options.update({"max_failures": 1} if what.fails and "on_error" in options else {})
            datasets.append(getattr(data, what.method)(what._replace(changes=changes).built(f"d{number}"), **options))
        elif inputs:
            # `cache` marks the Dataset itself, which others may read too.
            first = input_(inputs[0], OPERATIONS[what].needs_order)
            datasets.append(OPERATIONS[what].on_dataset(first.filter(bool) if what == "cache" else first, datasets[inputs[-1]]))
        else:
            datasets.append(source(step, number, folder))
    return input_


def run(program: Program, folder: str, output: str) -> list[Seen]:
    """Runs a program in the current place."""
    input_ = built(program, folder)
    return [
        seen(name, input_(step, name not in ("collect", "count", *WRITES)), f"{output}-{n}")
        for n, (name, step) in enumerate(program.actions)
    ]


def seen(name: str, data: Any, output: str) -> Seen:
    reports: list[Any] = []
    actions: dict[str, Callable[[], Any]] = {"collect": data.collect, "take 7": lambda: data.take(7)}
    try:
        if name in WRITES:
            records, files = written(name, data.map(row_of), output, reports)
        else:
            records, files = actions[name]() if name in actions else ACTIONS[name].on_dataset(Reporting(data, reports), None), {}
    except ValueError:
        return Seen(None, "ValueError")
    report = reports[-1] if reports else data
    skipped = sorted(shown(one["record"]) for one in report.skipped) if report.bad_records else []
    texts = list(map(shown, records))
    return Seen(sorted(texts) if name in WRITES else texts, None, dict(report.counters), skipped, files)


class Reporting:
    """A Dataset that lists each one that is made of it. The last has the counters of the action."""

    def __init__(self, data: Any, made: list[Any]) -> None:
        self.data, self.made = data, made
        made.append(data)

    def __getattr__(self, name: str) -> Any:
        def call(*arguments: Any, **named: Any) -> Any:
            made = getattr(self.data, name)(*arguments, **named)
            return Reporting(made, self.made) if isinstance(made, gm.Dataset) else made

        return call


def written(name: str, rows: Any, output: str, reports: list[Any]) -> tuple[list[Any], dict[str, Any]]:
    """The rows of an output as other programs read them, and its files."""
    if name == "to_arrow":
        reports.append(rows)
        table = rows.to_arrow()
        return table.to_pylist(), {"schema": str(table.schema)}
    if name == "partition_by":
        reports.append(rows.write_parquet(output, partition_by="odd"))
    elif name == "append":
        gm.from_list([]).write_parquet(output)
        reports.append(rows.write_parquet(output, partition_by="odd", append=True, max_file_rows=25))
    else:
        reports.append(getattr(rows.map(json.dumps) if name == "write_text" else rows, name)(output))
    files = {str(path.relative_to(output)): path.read_bytes() for path in sorted(Path(output).rglob("part-*"))}
    records = []
    for path, data in files.items():
        if name in ("write_text", "write_json"):
            records += map(json.loads, data.splitlines())
        elif name == "write_csv":
            records += (
                {"key": row["key"], "n": int(row["n"]), "odd": int(row["odd"])} for row in csv.DictReader(data.decode().splitlines())
            )
        else:
            folder = {"odd": int(path[4])} if path.startswith("odd=") else {}
            records += ({**row, **folder} for row in pq.ParquetFile(os.path.join(output, path)).read().to_pylist())
    # The name of an added part has the id of its commit.
    return records, {re.sub("-v[0-9]+-[0-9a-f]+", "", path): data for path, data in files.items()}


def differences(program: Program, first: list[Seen], other: list[Seen]) -> Iterator[str]:
    """Where the results of a place differ from those of plain Python, or from those of the `first` place."""
    plain = Plain(program)
    for (name, step), wanted, before, got in zip(program.actions, plain.predicted(), first, other):
        own = got._replace(records=sorted(got.records)) if got.records and name == "collect" and not plain.is_ordered[step] else got
        for field in Seen._fields:
            if getattr(wanted, field) is not None and getattr(wanted, field) != getattr(own, field):
                yield f"{name} of d{step} has the {field} {getattr(own, field)}, but plain Python {getattr(wanted, field)}"
            if getattr(before, field) != getattr(got, field):
                yield f"{name} of d{step} has the {field} {getattr(got, field)}, but the first place {getattr(before, field)}"
