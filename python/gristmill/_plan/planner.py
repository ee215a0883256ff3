"""Turns the graph of a Dataset into the steps of a job, and fuses adjacent functions.

Operators after a shuffle run in its reducers, unless several flows read the shuffle. After a sort,
they do so only if they call no function. A flow that several others read is computed once, and
stored between steps. Operators after a union run in each of its branches, so a union's records are
stored only if a later step needs them all in one dataset.
"""

from __future__ import annotations

import functools
from collections import Counter
from typing import Any, Iterable, Iterator, NamedTuple, Sequence

from gristmill._calls.function import Function
from gristmill._checkpoint import fingerprints, named_files
from gristmill._client.errors import UsageError
from gristmill._client.stored import Stored
from gristmill._operators.base import Operator
from gristmill._operators.joins import JoinRows
from gristmill._operators.views import with_narrow_map, with_views
from gristmill._plan import gpus, physical
from gristmill._plan.captures import FunctionCapture
from gristmill._plan.graph import (
    FOR_CALLER,
    PAIRED,
    STORED,
    UNKEYED,
    VALUES,
    Files,
    Flow,
    Step,
    flows_of,
    sampled_from,
)
from gristmill._plan.routes import batch_to_fill, calls_no_function, route_into, route_of
from gristmill._plan.workers import Workers, shared_by, workers_for

# Maximum steps of a job, and maximum sources of a step. They match engine/src/graph/mod.rs.
MAX_STEPS = 256
MAX_SOURCES = 16
# Maximum length of a chain of operators. Each operator takes two frames of Python's call stack.
MAX_OPERATORS = 100


class Source(NamedTuple):
    """The records of a flow, while the planner has not assigned them to a step yet."""

    # An input, or the name of a step.
    origin: Files | Stored | str
    # The operators that the records have yet to pass through, and the last user function among
    # those operators.
    chain: tuple[Operator, ...] = ()
    capture: FunctionCapture | None = None
    # Whether the origin is a shuffle that nothing else reads.
    is_alone: bool = False
    # Whether that shuffle is a sort.
    is_sorted: bool = False
    # Where the tasks of the chain run.
    workers: Workers = Workers()


def with_operators(sources: list[Source], chain: tuple[Operator, ...]) -> list[Source]:
    return [source._replace(chain=(*source.chain, *chain)) for source in sources]


def has_unstable_proof(chain: Sequence[Operator], functions: Sequence[object]) -> bool:
    """Whether one of the job's functions might rebind a name that a proof takes as constant."""
    if len(functions) < 2 or not any(op.gives_tables or op.gives_json for op in chain):
        return False

    for operator in chain:
        proof = operator.proof()
        if proof and proof.fields is not None and not proof.is_literal:
            if operator.proof(functions) != proof:
                return True
    return False


def is_union(flow: Flow) -> bool:
    step = flow.source
    if not isinstance(step, Step) or flow.operators:
        return False
    return not (step.reduces() or step.parts)


def draws(chain: Sequence[Operator]) -> bool:
    return any(operator.uses_random_numbers for operator in chain)


def has_record_per_file(origin: Files | Stored | None) -> bool:
    """Open files do not count: no helper can take them, so they need many tasks."""
    if not isinstance(origin, Files):
        return False
    return origin.format == "whole" and not origin.settings.get("opens_files")


def description_of(join: JoinRows) -> physical.Join:
    return physical.Join(
        keys=join.keys,
        how=join.how,
        suffix=join.suffix,
        rare_left_names=join.rare_left_names,
        has_open_left=join.has_open_left,
    )


class Planner:
    def __init__(
        self,
        last: Flow,
        sink: tuple[Operator, ...],
        saves_calls: bool = False,
        keeps_tasks: bool = False,
        gpu_ids: Sequence[str] = (),
    ) -> None:
        """Plans the job that passes the records of a flow through `sink` to its output.

        With `keeps_tasks`, the output has a part for each task in which a sample would run.
        `gpu_ids` are the GPUs of a local job.
        """
        self.saves_calls = saves_calls
        self.gpu_ids = gpu_ids
        flows = list(flows_of(last))
        readers: Counter[Flow] = Counter()
        for flow in flows:
            readers.update(flow.parents())
        sampled = sampled_from(flows)
        self.functions = [flow.capture for flow in flows if flow.capture]

        # For each function with options, by its `id`: what its tasks require, and its capture.
        self.task_requires: dict[int, tuple[str, ...]] = {}
        self.captures: dict[int, FunctionCapture | None] = {}
        for flow in flows:
            for operator in flow.operators:
                if operator.function_with_options:
                    self.captures[id(operator.function_with_options)] = flow.capture

        # The flows that feed a shuffle or a union.
        self.shuffled: set[Flow] = set()
        for flow in flows:
            if isinstance(flow.source, Step):
                self.shuffled.update(flow.parents())

        # The functions whose results are stored only because several flows read them.
        self.shared_functions: list[FunctionCapture] = []
        # The inputs and steps of which each part is one task for their readers.
        self.whole_parts: set[str] = set()
        self.inputs: dict[str, Files | Stored] = {}
        self.reads: list[dict[str, Any]] = []

        # The operators of each kind of task: STEP/SOURCE for a map, and STEP/reduce for the rest.
        self.chains: dict[str, tuple[Operator, ...]] = {}
        # For each kind of task that feeds a sort: that sort.
        self.sorted_by: dict[str, Step] = {}
        # Each step as the lowering has asked for it, and as the program reads it.
        self.steps: list[Step] = []
        self.described: list[physical.Step] = []
        self.numbers: dict[str, int] = {}

        # The branches of each flow. Only a union has several.
        self.sources: dict[Flow, list[Source]] = {}
        # The unions whose only reader is another union. Such nested unions are flattened into one.
        self.inner_unions: set[Flow] = set()
        for union in filter(is_union, flows):
            for parent in union.parents():
                if is_union(parent) and readers[parent] == 1:
                    self.inner_unions.add(parent)

        for flow in flows:
            if flow in self.inner_unions:
                continue

            sources = self.sources_of(flow)
            if readers[flow] > 1:
                sources = self.shared(sources, keeps_tasks=flow in sampled)
            self.sources[flow] = sources

        if keeps_tasks:
            self.mapped(self.single(self.sources[last]), sink)
        else:
            self.add_sink(self.sources[last], sink)
        self.finish_chains()
        if len(self.described) > MAX_STEPS:
            raise UsageError(
                f"a job may have at most {MAX_STEPS} steps, not {len(self.described)}; "
                "divide it, as in data = data.cache()",
                code=2,
            )

    def add_sink(self, sources: list[Source], sink: tuple[Operator, ...]) -> None:
        if len(sources) > 1 and sink[-1] in (UNKEYED, STORED, FOR_CALLER):
            self.concatenated(with_operators(sources, sink))
            return

        source = self.single(sources)
        if source.is_sorted:
            self.written(source._replace(chain=(*source.chain, *sink)))
            return

        name, chain = self.read(source)
        if chain:
            self.add_step("map", [(name, (*chain, *sink))])
        else:
            self.fuse(name, sink)

    def finish_chains(self) -> None:
        for number in self.joins():
            # A join on column names emits rows. Wrap them as the values of pairs only if they are
            # stored.
            name = f"{number}/reduce"
            join, *fused = self.chains[name]
            after_values = fused[1:]
            if after_values:
                self.chains[name] = (join, *after_values)
            else:
                self.chains[name] = (join, STORED)

        functions = [capture.function for capture in self.functions]
        for name, chain in list(self.chains.items()):
            is_cautious = has_unstable_proof(chain, functions)
            operators = chain if is_cautious else with_narrow_map(chain, self.saves_calls)
            self.chains[name] = tuple(with_views(operators, is_cautious))

    def sources_of(self, flow: Flow) -> list[Source]:
        step = flow.source
        if isinstance(step, Flow):
            sources = self.sources[step]
        elif not isinstance(step, Step):
            sources = [Source(step)]
        elif step.reduces() or step.parts:
            name = self.add_shuffle(step)
            is_sorted = step.descends is not None
            sources = [Source(name, is_alone=bool(step.reduce) or is_sorted, is_sorted=is_sorted)]
        else:
            sources = self.released(self.branches(flow))
            while len(sources) > MAX_SOURCES:
                sources = [
                    self.single(sources[start : start + MAX_SOURCES])
                    for start in range(0, len(sources), MAX_SOURCES)
                ]

        if draws(flow.operators):
            # Merge the branches before sampling. Each branch numbers its tasks from 0, so tasks of
            # different branches would get the same seed.
            sources = [self.single(sources)]

        sources = [
            self.stored(source) if len(source.chain) >= MAX_OPERATORS else source
            for source in sources
        ]
        if not flow.capture:
            if flow in self.shuffled:
                sources = self.released(sources)
            return with_operators(sources, flow.operators)

        return self.with_function(sources, flow)

    def with_function(self, sources: list[Source], flow: Flow) -> list[Source]:
        """Adds a flow's function to each branch, or to a new step if it needs other workers."""
        wanted = workers_for(flow)
        # The branches that have functions all have the same workers.
        earlier = next((source.workers for source in sources if source.capture), wanted)
        workers = shared_by(earlier, wanted)
        if not workers:
            workers = wanted
            sources = [self.stored(source) if source.capture else source for source in sources]

        sources = with_operators(sources, flow.operators)
        for source in sources:
            for operator in source.chain:
                if operator.function_with_options:
                    self.task_requires[id(operator.function_with_options)] = workers.requires
        return [source._replace(capture=flow.capture, workers=workers) for source in sources]

    def released(self, sources: Iterable[Source]) -> list[Source]:
        """Stores the sources that require capabilities, so that the next step may run on any
        worker.
        """
        return [self.stored(source) if source.workers.requires else source for source in sources]

    def branches(self, union: Flow) -> Iterator[Source]:
        waiting = list(union.parents()[::-1])
        while waiting:
            flow = waiting.pop()
            if flow in self.inner_unions:
                waiting += flow.parents()[::-1]
            else:
                yield from self.sources[flow]

    def shared(self, sources: list[Source], keeps_tasks: bool) -> list[Source]:
        """Prepares sources for several readers.

        Sources with user functions are stored, so that the functions run once.
        """
        chain = sources[0].chain
        if chain and chain[-1] is PAIRED:
            # Only joins read this flow, and they take a step's pairs unchanged.
            pairs = self.single_of_pairs(sources)
            name = self.written(pairs)
            return [Source(name)]

        prepared = []
        for source in sources:
            if not source.capture:
                prepared.append(source._replace(is_alone=False))
                continue

            self.shared_functions.append(source.capture)
            if keeps_tasks:
                name = self.mapped(source, (STORED,))
                self.whole_parts.add(name)
                prepared.append(Source(name, (VALUES,)))
            else:
                prepared.append(self.stored(source))
        return prepared

    def mapped(self, source: Source, sink: tuple[Operator, ...]) -> str:
        """Like `written`, but always in a map step, as a sample is."""
        pairs = source._replace(chain=(*source.chain, *sink), is_alone=False)
        return self.written(pairs)

    def stored(self, source: Source) -> Source:
        pairs = source._replace(chain=(*source.chain, STORED))
        name = self.written(pairs)
        return Source(name, (VALUES,))

    def single(self, sources: list[Source]) -> Source:
        if len(sources) == 1:
            return sources[0]
        pairs = with_operators(sources, (STORED,))
        name = self.concatenated(pairs)
        return Source(name, (VALUES,))

    def single_of_pairs(self, sources: list[Source]) -> Source:
        """Like `single`, for branches whose records are pairs."""
        if len(sources) == 1:
            return sources[0]
        name = self.concatenated(sources)
        return Source(name)

    def concatenated(self, sources: list[Source]) -> str:
        inputs = self.distinct(sources)
        return self.add_step("union", inputs, Step("union", parents=()))

    def written(self, source: Source) -> str:
        """Returns the name of a step that outputs this source's pairs, and adds a map step if
        necessary.
        """
        name, chain = self.read(source)
        if not chain:
            return name
        return self.add_step("map", [(name, chain)])

    def read(self, source: Source) -> tuple[str, tuple[Operator, ...]]:
        """Returns the name of the input or step to read for a source, and the operators that the
        reader must run.
        """
        origin = source.origin
        chain = source.chain
        if not isinstance(origin, str):
            name = self.add_input(origin)
            return name, chain or (PAIRED,)

        # Do not fuse a sample into the reducers: its tasks, and so its result, would then depend on
        # whether anything else reads the step. Do not fuse a function with options either, because
        # only a map task can skip records.
        has_options = any(operator.function_with_options for operator in chain)
        needs_map_task = draws(chain) or has_options
        if source.is_sorted and not calls_no_function(chain):
            # Functions get more and smaller tasks that way, which a checkpoint can save.
            needs_map_task = True
        if needs_map_task or not source.is_alone:
            return origin, chain

        self.fuse(origin, chain)
        return origin, ()

    def fuse(self, name: str, chain: tuple[Operator, ...]) -> None:
        self.chains[f"{self.numbers[name]}/reduce"] += chain

    def add_input(self, origin: Files | Stored) -> str:
        kind = origin.name if isinstance(origin, Files) else "cached"
        name = f"{kind}-{len(self.inputs) + 1}"
        self.inputs[name] = origin
        if isinstance(origin, Stored) and origin.keeps_tasks:
            self.whole_parts.add(name)
        self.reads.append({"is_stored": True} if isinstance(origin, Stored) else origin.settings)
        return name

    def distinct(self, sources: list[Source]) -> list[tuple[str, tuple[Operator, ...]]]:
        """The inputs of a step.

        A step cannot read a source twice, so a repeated source gets an extra map step.
        """
        found: dict[str, tuple[Operator, ...]] = {}
        for source in sources:
            name, chain = self.read(source)
            if name in found:
                extra_step = self.add_step("map", [(name, chain or (PAIRED,))])
                found[extra_step] = ()
            else:
                found[name] = chain
        return list(found.items())

    def add_shuffle(self, step: Step) -> str:
        sources = [self.released(self.sources[parent]) for parent in step.parents]
        if step.parts:
            inputs = sources[0]
        else:
            inputs = [self.single_of_pairs(branches) for branches in sources]
        # The program sorts or repartitions without an interpreter, so its input must be the stored
        # result of a step.
        is_plain_repartition = bool(step.parts) and len(inputs) == 1
        if step.sorts() or is_plain_repartition:
            name = self.written(inputs[0])
            if step.descends is not None:
                self.sorted_by.update(dict.fromkeys(self.writers_of(name), step))
            return self.add_step(step.name, [(name, ())], step)

        step_inputs = self.distinct(inputs)
        return self.add_step(step.name, step_inputs, step)

    def writers_of(self, name: str) -> list[str]:
        """The kinds of tasks that write the records of a step."""
        number = self.numbers[name]
        step = self.described[number]
        if step["reduces"]:
            return [f"{number}/reduce"]

        writers = []
        for index, source in enumerate(step["sources"]):
            # A union passes on the records of an earlier step as they are.
            is_passed_on = not source["maps"] and source["name"] in self.numbers
            writers += self.writers_of(source["name"]) if is_passed_on else [f"{number}/{index}"]
        return writers

    def add_step(
        self, kind: str, sources: list[tuple[str, tuple[Operator, ...]]], step: Step | None = None
    ) -> str:
        """Adds a step and returns its name. Without `step`, it is map-only."""
        step = step or Step(kind, parents=())
        number = len(self.described)
        name = f"{number + 1}-{kind}"
        self.numbers[name] = number
        described_sources = []
        for index, (source, chain) in enumerate(sources):
            self.chains[f"{number}/{index}"] = chain
            is_streamed = index == 0 and step.streams_left
            described_sources.append(
                physical.Source(name=source, maps=bool(chain), is_streamed=is_streamed)
            )
        self.chains[f"{number}/reduce"] = (step.reduce,) if step.reduce else ()

        described = physical.Step(
            name=name,
            sources=described_sources,
            reduces=step.reduces(),
            repeat=None,
            join=step.broadcast,
        )
        self.steps.append(step)
        self.described.append(described)
        return name

    def joins(self) -> dict[int, JoinRows]:
        """The joins on column names, by step number."""
        reduces = enumerate(step.reduce for step in self.steps)
        return {number: reduce for number, reduce in reduces if isinstance(reduce, JoinRows)}

    def operators(self) -> Iterator[Operator]:
        for chain in self.chains.values():
            yield from chain

    def functions_with_options(self, step: int | None = None) -> list[Function]:
        """The functions with options in the whole job, or only in the step with this number."""
        functions = {}
        for name, chain in self.chains.items():
            if step is not None and not name.startswith(f"{step}/"):
                continue
            for operator in chain:
                if operator.function_with_options:
                    functions[id(operator.function_with_options)] = operator.function_with_options
        return list(functions.values())

    def capabilities_of(self, functions: Iterable[Function]) -> list[str]:
        """The capabilities that the tasks of these functions require."""
        words: set[str] = set()
        for function in functions:
            words.update(self.task_requires[id(function)])
        return sorted(words)

    def is_remote(self, function: Function) -> bool:
        return function.requires != self.task_requires[id(function)]

    def gpu_groups(self, by_workers: bool) -> list[list[Function]]:
        """The functions that use the GPUs of a machine at the same time."""
        groups: dict[object, list[Function]] = {}
        for step in range(len(self.described)):
            for function in self.functions_with_options(step):
                if function.gpus:
                    workers = function.requires if by_workers else ()
                    groups.setdefault((step, workers), []).append(function)
        return list(groups.values())

    def gpu_places(self, on_cluster: bool) -> dict[int, physical.Gpus]:
        """By the `id` of each function with `num_gpus`."""
        places: dict[int, physical.Gpus] = {}
        for group in self.gpu_groups(by_workers=on_cluster):
            places.update(zip(map(id, group), gpus.packed(group)))
        return places

    @functools.cached_property
    def instances(self) -> dict[int, str]:
        """A digest of the class, arguments and files of each function with `keep`, by number."""
        from gristmill._plan.shipping import pickled

        # An instance stays on its GPUs, so it is rebuilt if it gets others.
        all_places = [self.gpu_places(on_cluster) for on_cluster in (False, True)]
        digests = {}
        for n, function in enumerate(self.functions_with_options()):
            if function.is_kept:
                digests[n] = fingerprints.of_values(
                    function.call,
                    function.arguments,
                    function.concurrency,
                    function.interpreters,
                    [places.get(id(function)) for places in all_places],
                    function.gpus and self.gpu_ids,
                    *named_files.digests_of(function.depends_on),
                    pickled=pickled,
                )
        return digests

    def actors(self, on_cluster: bool) -> Iterator[physical.Limits]:
        """Yields the limits of each function with options."""
        places = self.gpu_places(on_cluster)
        for n, function in enumerate(self.functions_with_options()):
            kept = None
            if function.is_kept:
                kept = {"class": function.call.__qualname__, "digest": self.instances[n]}

            # A function with a `concurrency` gets no helpers, because the limit would not apply to
            # their calls. Nor does one with `close`, because no task would wait for their `close`.
            names = []
            has_actors = function.needs_actors or function.arguments
            if has_actors and not (function.concurrency or function.closes):
                for name, chain in self.chains.items():
                    if any(operator.function_with_options is function for operator in chain):
                        names.append(name)

            remote = None
            if on_cluster and self.is_remote(function):
                is_class = bool(function.arguments)
                remote = physical.Remote(requires=list(function.requires), fills_slots=not is_class)
            yield {
                "interpreters": function.interpreters,
                "calls": call_settings(function),
                "has_threads": function.is_concurrent and not function.is_async,
                "kept": kept,
                "spreads_in": names,
                "closes": function.closes,
                "may_buffer": function.closes and function.method == "foreach",
                "remote": remote,
                "gpus": places.get(id(function)),
            }

    def imports(self) -> list[str]:
        """The libraries in whose formats the tasks' own interpreters build batches."""
        formats = {operator.batch_format for operator in self.operators()}
        return sorted(formats - {"list"})

    def shows_tasks(self, shows_parts: bool) -> bool:
        """Whether the result depends on how input files are split into tasks.

        `shows_parts` means that its division into parts matters.
        """
        for step in self.described:
            origins = [self.inputs.get(source["name"]) for source in step["sources"]]
            reads_files = any(isinstance(origin, Files) for origin in origins)

            # A map-only step writes one part per task.
            has_part_per_task = len(origins) > 1 or not step["reduces"]
            if shows_parts and reads_files and has_part_per_task:
                return True

        return any(operator.depends_on_task_boundaries for operator in self.operators())

    def description(self, on_cluster: bool, is_seeded: bool = False) -> physical.Steps:
        """A seeded job keeps its tasks, because they decide its numbers, and get no helpers."""
        inputs = [
            physical.Input(name=name, format=source.format if isinstance(source, Files) else None)
            for name, source in self.inputs.items()
        ]
        routes = {name: route_of(chain) for name, chain in self.chains.items()}
        for name, sort in self.sorted_by.items():
            routes[name].update(route_into(sort))
        for name, chain in self.chains.items():
            routes[name].update(physical.doubts_in(chain))
        for number, step in enumerate(self.described):
            for index, source in enumerate(step["sources"]):
                name = f"{number}/{index}"
                if source["name"] in self.whole_parts:
                    routes[name]["keeps_tasks"] = True

                size = batch_to_fill(self.chains[name], self.saves_calls)
                if size and not is_seeded and has_record_per_file(self.inputs.get(source["name"])):
                    routes[name]["batch_files"] = size

        numbered = list(enumerate(self.steps))
        return physical.Steps(
            graph=physical.Graph(inputs=inputs, steps=self.described),
            reads=self.reads,
            routes={name: route for name, route in routes.items() if route},
            sorts={n: step.descends for n, step in numbered if step.descends is not None},
            firsts=[n for n, step in numbered if step.keeps_first],
            groups=[n for n, step in numbered if step.marks_keys],
            joins={n: description_of(join) for n, join in self.joins().items()},
            parts={n: step.parts for n, step in numbered if step.parts},
            totals={n: step.merging for n, step in numbered if step.merging},
            actors=list(self.actors(on_cluster)),
            imports=self.imports(),
        )


def call_settings(function: Function) -> physical.CallSettings:
    def as_float(number: float | None) -> float | None:
        # JSON takes no numbers of NumPy.
        return None if number is None else float(number)

    return {
        "is_batched": function.is_divisible,
        "is_concurrent": function.is_concurrent,
        "concurrency": function.concurrency and int(function.concurrency),
        "retries": int(function.retries),
        "skips": function.skips,
        "timeout": as_float(function.timeout),
        "rate": function.rate,
        "cost_rate": function.cost_rate,
        "max_pause": as_float(function.max_pause),
        "max_failures": as_float(function.max_failures),
    }
