"""The options of a function that is slow, large or flaky."""

from __future__ import annotations

import inspect
import os
from typing import Any, Callable, Collection, Literal, Mapping, Sequence, TypedDict

from gristmill._calls.function import Function
from gristmill._client import argument_types
from gristmill._client.paths import Path
from gristmill._client.places import MAX_GPUS, capabilities
from gristmill._dataset.arguments import known_format
from gristmill._dataset.declarations import columns_returned, names_read
from gristmill._dataset.keywords import Keywords
from gristmill._dataset.service_options import with_service_options
from gristmill._dataset.value_rules import rule_of_rows
from gristmill._plan.captures import FunctionCapture, References, is_async
from gristmill._plan.class_arguments import check_arguments, has_callable_instances
from gristmill._plan.nodes import Call

# Default number of calls in flight per machine for an async function.
CONCURRENCY = 16
# Minimum and maximum of each option.
BOUNDS = {"concurrency": (1, 10_000), "interpreters": (1, 256), "retries": (0, 100)}
# Maximum calls in flight per interpreter for a sync function. Each call takes a thread.
MAX_THREADS = 1000
MAX_TIMEOUT = 86_400
# The capability of a worker with GPUs.
GPU = "gpu"
# A class whose code has one of these names gets interpreters of its own.
PROCESS_NAMES = {"interpreter", "environ", "putenv", "chdir"}


class Options(TypedDict, total=False):
    """The options of `map`, `filter`, `with_column`, `foreach` and similar methods, for a slow,
    large or flaky function.

    Pass them as keyword arguments. An async function, a function with `interpreters`, `concurrency`
    or `timeout`, and a class on a cluster run in interpreters of their own, so their records must
    be picklable.

    Examples:
        >>> async def length(text):
        ...     return len(text)
        >>> texts = gm.from_list(["rye", None, "oats"])
        >>> texts.map(length, concurrency=50, retries=2, timeout=10, on_error="skip").collect()
        [3, 4]
    """

    reads: str | Sequence[str] | None
    """The columns that the function gets. The others stay where they are, which is quicker."""
    returns: Any
    """The type of its results, so that it does not depend on their values. It needs pyarrow.

    For `with_column`: an annotation such as `str`, `list[float]` or `dict[str, int]`, or a type of
    pyarrow. For `map` and similar methods: a dictionary with such a type for each column, or a
    schema of pyarrow. Both also take a dataclass, a TypedDict, a NamedTuple or a model of
    pydantic 2. A result that does not fit is a failed call.
    """
    args: Sequence[Any] | None
    """For a class: the positional arguments with which each interpreter constructs it."""
    kwargs: Mapping[str, Any] | None
    """For a class: the keyword arguments with which each interpreter constructs it."""
    keep: bool
    """For a class: whether later actions reuse its instances, as long as its code and arguments are
    the same. An instance with a method `close` is closed after each action instead.
    """
    interpreters: int | None
    """Maximum interpreters per machine that run the function.

    By default one per thread, a single one with `concurrency`, and with `num_gpus` one per GPU.
    """
    concurrency: int | None
    """Maximum calls in flight in the whole job.

    They run in threads, unless the function is async.
    """
    rate: str | None
    """Maximum calls of the whole job in a period, retries included, as in "500/min" or "100/5s"."""
    cost: Callable[[Any], float] | None
    """For `cost_rate`: a function that gets the argument of a call, and returns its cost."""
    cost_rate: str | None
    """Like `rate`, for the sum of `cost`, as in "200000/min" for tokens."""
    max_pause: float | None
    """Maximum seconds for which the `Retry-After` of a failed call pauses all calls.

    By default 60 with `rate` or `cost_rate`. Otherwise only the refused call waits, for up to 60
    seconds.
    """
    pool: str | None
    """On a cluster: the worker pool that runs the function, overriding the pool of `connect`.

    Records flow to it as the earlier functions prepare them.
    """
    require: str | Sequence[str]
    """Like `pool`, for capabilities that these workers must have, such as "gpu"."""
    num_gpus: float | None
    """The GPUs of each of its interpreters: a whole number, or a fraction of one.

    An interpreter sees only its own. On a cluster, this implies `require="gpu"`.
    """
    retries: int
    """How many times a record is retried after an exception, a timeout or a crash."""
    retry_on: type | int | Collection[type | int] | Callable[[Any], object] | None
    """The errors that are retried, by default all: classes of exceptions and HTTP statuses, or a
    function that gets the exception. `TimeoutError` and `ConnectionError` also choose those of
    client libraries.
    """
    timeout: float | None
    """Seconds after which a call fails with a TimeoutError."""
    on_error: Literal["raise", "skip", "null"]
    """Whether a record that still fails after all retries fails the job ("raise") or is skipped
    ("skip"). With "null", `with_column` and `map_values` keep it with the value None, and also list
    it in `skipped`.
    """
    max_failures: float | None
    """With "skip" or "null": the share of failed records above which the job stops, as in 0.05.

    By default a job fails only if all calls fail. With 1, it succeeds even then.
    """
    version: str | None
    """A version label.

    A checkpoint reuses the function's calls, even after code edits, while its name, arguments and
    label are unchanged.
    """
    depends_on: Path | Sequence[Path]
    """Files or folders that the function reads, such as weights or a prompt.

    A checkpoint repeats the function's calls when their content changes, even with a `version`.
    """
    save: Literal["batches", "rows"]
    """For a function over batches that returns one result for each row: with "rows", a checkpoint
    saves each result by itself, and the function gets only the rows that are new.
    """
    stateful: bool | None
    """Whether a call's result depends on earlier calls, as when the function remembers records.

    With True, one interpreter makes all calls, in order, as a plain loop would. With False, no
    result depends on what the function remembers. By default a job watches the function, and starts
    again as with True if it changes something.
    """


DEFAULTS = {
    "keep": False,
    "require": (),
    "retries": 0,
    "on_error": "raise",
    "depends_on": (),
    "save": "batches",
}
takes_options = Keywords(Options, DEFAULTS)


def arguments_in(options: Options) -> tuple[tuple[Any, ...], dict[str, Any]]:
    args = options.get("args")
    kwargs = options.get("kwargs")
    return tuple(() if args is None else args), dict({} if kwargs is None else kwargs)


def is_built(function: Any, options: Options) -> bool:
    """Whether `function` is a class to instantiate once and then call.

    Other classes, such as `int` or `itemgetter`, are called per record.
    """
    is_class = has_callable_instances(function)
    has_arguments = options.get("args") is not None or options.get("kwargs") is not None
    if has_arguments and not is_class:
        raise TypeError(
            "args and kwargs are for a class with a method __call__; "
            "for a function, use functools.partial"
        )

    if is_class:
        check_arguments(function, *arguments_in(options))
    return is_class


def check_options(options: Mapping[str, Any]) -> None:
    for name, value in options.items():
        if name not in Options.__annotations__:
            raise TypeError(
                f"unknown option {name!r}; the options are {', '.join(Options.__annotations__)}"
            )

        if name in BOUNDS and value is not None:
            minimum, maximum = BOUNDS[name]
            if not minimum <= argument_types.integer(name, value) <= maximum:
                raise ValueError(f"{name} must be from {minimum} to {maximum}, not {value}")

    timeout = options.get("timeout")
    if timeout is not None:
        argument_types.check_number("timeout", timeout)
        if not 0 < timeout <= MAX_TIMEOUT:
            raise ValueError(
                f"timeout must be above 0 and at most {MAX_TIMEOUT} seconds, not {timeout}"
            )

    on_error = options.get("on_error", "raise")
    if on_error not in ("raise", "skip", "null"):
        raise ValueError(f"on_error must be 'raise', 'skip' or 'null', not {on_error!r}")

    version = options.get("version")
    if version is not None and not isinstance(version, str):
        raise TypeError(f"version must be text, as in version={str(version)!r}")

    if isinstance(options.get("args"), (str, bytes)):
        raise TypeError(f"args must be a tuple, as in args=({options['args']!r},)")


def is_word(value: object) -> bool:
    return isinstance(value, str) and len(value.split()) == 1


def required(options: Options) -> tuple[str, ...]:
    """The capabilities that a worker must have to run a function with these options."""
    words = capabilities(options.get("require", ()), options.get("pool"))
    if not all(is_word(word) for word in words):
        raise TypeError(f"pool and require take words, as in require='gpu', not {words}")
    if options.get("num_gpus"):
        words.append(GPU)
    return tuple(sorted(set(words)))


def gpus_in(options: Options) -> float:
    gpus = options.get("num_gpus") or 0
    argument_types.check_number("num_gpus", gpus)
    if not 0 <= gpus <= MAX_GPUS or (gpus > 1 and gpus != int(gpus)):
        raise ValueError(
            f"num_gpus must be a fraction of 1, or a whole number up to {MAX_GPUS}, not {gpus}"
        )
    return float(gpus)


def paths_in(options: Options) -> tuple[str, ...]:
    """The paths of `depends_on`."""
    paths = options.get("depends_on") or ()
    if isinstance(paths, (str, bytes, os.PathLike)):
        paths = [paths]
    given = argument_types.iterator("depends_on", "a path or a list of paths", paths)
    return tuple(map(argument_types.path_string, given))


def saves_rows(method: str, function: Any, options: Options) -> bool:
    save = options.get("save", "batches")
    if save not in ("batches", "rows"):
        raise ValueError(f"save must be 'batches' or 'rows', not {save!r}")
    if save == "rows" and method != "map_batches":
        raise TypeError("save='rows' is for map_batches, and for with_column with a format")
    if save == "rows" and inspect.isasyncgenfunction(function):
        raise TypeError("save='rows' takes no async generator; return a list of its results")
    return save == "rows"


def declared_state(method: str, options: Options) -> bool | None:
    stateful = options.get("stateful")
    if stateful not in (None, True, False):
        raise TypeError(f"stateful must be True or False, not {stateful!r}")
    if not stateful:
        return stateful

    if method == "map_groups":
        raise TypeError("map_groups takes no stateful=True, because its groups have no order")
    spreads_calls = max(options.get("concurrency") or 1, options.get("interpreters") or 1) > 1
    if spreads_calls or options.get("keep") or options.get("save") == "rows":
        raise TypeError(
            "stateful=True makes all calls anew and one after the other, "
            "so it takes no concurrency, interpreters, keep or save='rows'"
        )
    return True


def call_of(
    method: str,
    function: Any,
    options: Options,
    format_: str | None = None,
    column: str | None = None,
) -> Call:
    """The operation of a method that calls `function`. With `format_`, it gets batches."""
    is_batched_column = format_ is not None and method == "with_column"
    operation = "map_batches" if is_batched_column else method
    format_ = known_format("list" if format_ is None else format_)
    described = function_of(operation, function, options, format_, column)

    args, kwargs = described.arguments or ((), {})
    capture = FunctionCapture(function, method, may_await=True, arguments=[*args, *kwargs.values()])
    capture.is_stateful = described.is_stateful
    other_options = options.keys() - {"reads", "returns"}
    has_options = bool(other_options) or described.reads is not None
    is_plain = not (has_options or described.arguments or described.is_async)
    returns = columns_returned(operation, options.get("returns"), column)
    described = described._replace(rule=rule_of_rows(operation, options.get("returns"), column))
    return Call(described, capture, is_plain, returns)


def function_of(
    method: str, function: Any, options: Options, format_: str, column: str | None
) -> Function:
    """Validates the options and wraps them with the function."""
    check_options(options)
    arguments = arguments_in(options) if is_built(function, options) else None
    if options.get("keep") and not arguments:
        raise TypeError(
            "keep is for a class with a method __call__, "
            "whose instances then stay for later actions"
        )

    called = function.__call__ if arguments else function
    awaits = is_async(called)
    is_stateful = declared_state(method, options)
    interpreters = options.get("interpreters")
    min_interpreters = interpreters or 1
    concurrency = options.get("concurrency") or None
    # A rate is divided with the shares of a concurrency, so it needs one.
    is_paced = bool(options.get("rate") or options.get("cost_rate"))
    is_bounded = bool(concurrency) or is_paced
    if awaits and not concurrency:
        concurrency = 1 if is_stateful else max(CONCURRENCY, min_interpreters)
    if is_paced and not concurrency:
        concurrency = min_interpreters
    if concurrency and concurrency < min_interpreters:
        raise ValueError(
            f"concurrency={concurrency} leaves some of interpreters={interpreters} without a call"
        )

    threads = concurrency if concurrency and not awaits else 0
    if threads > MAX_THREADS * min_interpreters:
        raise ValueError(
            f"an interpreter has at most {MAX_THREADS} threads; "
            "make the function async, or add interpreters=..."
        )

    gpus = gpus_in(options)
    needs_actors = bool(concurrency or interpreters or gpus or options.get("timeout"))
    if arguments:
        changes_process = not PROCESS_NAMES.isdisjoint(References([function]).names)
        needs_actors = needs_actors or changes_process or bool(options.get("keep"))
    if not interpreters:
        interpreters = 1 if concurrency else None

    described = Function(
        method,
        function,
        format_,
        arguments,
        awaits,
        needs_actors=needs_actors,
        concurrency=concurrency,
        is_bounded=is_bounded,
        interpreters=interpreters,
        retries=options.get("retries") or 0,
        timeout=options.get("timeout"),
        skips=options.get("on_error") in ("skip", "null"),
        version=options.get("version"),
        column=column,
        is_kept=bool(options.get("keep")),
        reads=names_read(method, options.get("reads")),
        is_stateful=is_stateful,
        depends_on=paths_in(options),
        saves_rows=saves_rows(method, called, options),
        requires=required(options),
        gpus=gpus,
    )
    described = with_service_options(described, options)
    needs_actors = needs_actors or described.has_gate or described.saves_rows or described.closes
    # An instance may hold records until it is closed, so that must happen before its job ends.
    is_kept = described.is_kept and not described.closes
    return described._replace(needs_actors=needs_actors, is_kept=is_kept)
