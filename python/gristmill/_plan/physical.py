"""The physical plan, as the program reads it from the JSON of `--plan`.

Each type mirrors the Rust type that its docstring names. The steps are in engine/src/graph/mod.rs,
and all else is in runners/src/python/plan.
"""

from __future__ import annotations

from typing import Any, Literal, Sequence, TypedDict

from gristmill._operators.base import Operator


class Input(TypedDict):
    """`NamedInput`. Parquet and stored records have no format."""

    name: str
    format: str | None


class Source(TypedDict):
    """`Source` of a step: an input or an earlier step, and whether tasks map its records."""

    name: str
    maps: bool
    is_streamed: bool


class Step(TypedDict):
    """`Step` of the graph."""

    name: str
    sources: list[Source]
    reduces: bool
    # Always None, because only the steps of a job file can be repeated.
    repeat: None
    join: str | None


class Graph(TypedDict):
    """`Graph`."""

    inputs: list[Input]
    steps: list[Step]


class Route(TypedDict, total=False):
    """`Route`: how records enter and leave one kind of task."""

    takes: Literal["rows", "tables", "views", "nothing"]
    reads: list[str] | None
    operators: list[dict[str, Any]]
    end: object
    counts_by_task: bool
    announced_columns: list[str]
    allows_absent_keys: bool
    batch_rows: int
    keeps_empty: bool
    may_need_actors: bool
    has_classes: bool
    descends: bool | list[bool] | None
    needed: object
    doubted_columns: list[str]
    trusts_keys: bool
    keeps_tasks: bool
    batch_files: int


def doubts_in(chain: Sequence[Operator]) -> Route:
    """The fields of a route that say which keys its tasks must check."""
    route: Route = {}
    for operator in chain:
        if operator.doubted_columns:
            route["doubted_columns"] = list(operator.doubted_columns)
        if operator.trusts_keys:
            route["trusts_keys"] = True
    return route


class Merging(TypedDict):
    """`Merging`: a step that merges the partials of totals."""

    totals: dict[str, Any]
    is_last: bool
    input_types: dict[str, Any]


class Join(TypedDict):
    """`ByName`."""

    keys: list[list[str]]
    how: str
    suffix: str
    rare_left_names: Sequence[str]
    has_open_left: bool


class CallSettings(TypedDict):
    """`Settings` in dispatch/src/settings.rs."""

    is_batched: bool
    is_concurrent: bool
    concurrency: int | None
    retries: int
    skips: bool
    timeout: float | None
    rate: tuple[float, float] | None
    cost_rate: tuple[float, float] | None
    max_pause: float | None
    max_failures: float | None


class Remote(TypedDict):
    """`Remote`: the workers of a function that does not run on those of its tasks."""

    requires: list[str]
    fills_slots: bool


class Gpus(TypedDict):
    """`Gpus`: a function's place on the row of GPUs that its step needs."""

    row: int
    firsts: list[int]
    count: int


class Limits(TypedDict):
    """`Limits`: the settings of one function's calls and actors."""

    interpreters: int | None
    calls: CallSettings
    has_threads: bool
    # With `keep=True`: the name of the class, and a digest of its code and arguments.
    kept: dict[str, str] | None
    spreads_in: list[str]
    closes: bool
    may_buffer: bool
    remote: Remote | None
    gpus: Gpus | None


class Steps(TypedDict):
    """The fields of `Plan` and `Tables` that follow from the Dataset alone."""

    graph: Graph
    reads: list[dict[str, Any]]
    routes: dict[str, Route]
    actors: list[Limits]
    imports: list[str]

    # The steps whose reduce needs no interpreter, by step number.
    sorts: dict[int, bool | list[bool]]
    firsts: list[int]
    groups: list[int]
    joins: dict[int, Join]
    parts: dict[int, int]
    totals: dict[int, Merging]


class Saving(TypedDict):
    """`Saving`: how a job saves its calls."""

    run: int
    folder: str | None
    imports: dict[str, list[str]] | None
    retries_failed: bool


class Settings(TypedDict):
    """The fields of `Plan` that follow from the action and its place."""

    joins_files: bool
    shows_tasks: bool
    is_strict: bool
    feeds_sink: bool
    reports_count: bool
    take: int | None
    samples: bool
    saving: Saving | None
    fingerprints: dict[str, str]
    dependencies: dict[str, str]
