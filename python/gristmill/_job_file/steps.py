"""The steps of a job file: `step` and `until`, which define them, and the functions of each pass.

This module checks what only Python can see, such as function signatures. The program that runs the
passes checks names and limits.
"""

from __future__ import annotations

import inspect
import sys
from typing import Any, Callable, NamedTuple, Optional, Sequence

from gristmill._task.task import Pass

Function = Optional[Callable[..., Any]]
# Larger numbers of rounds are capped, so that they fit a 64-bit integer.
MAX_ROUNDS = 2**63


class Until(NamedTuple):
    condition: Callable[[Any, Any], Any] | str | None
    most: int


def until(condition: Callable[[Any, Any], Any] | str, most: int) -> Until:
    """Repeats a step of a job file until its result is stable. Pass it as `repeat` of `step`.

    Args:
        condition: A function of a key's values before and after a round, which must be true for all
            keys. Or a counter as "GROUP:NAME", which a round must leave at 0.
        most: The maximum number of rounds. If the condition is still not met, the job prints a note
            and goes on.

    Examples:
        >>> from pathlib import Path
        >>> _ = Path("job.py").write_text('''
        ... from gristmill import step, until
        ... steps = [
        ...     step(map=lambda _, line: [("n", 100)], reduce=lambda key, values: values[0]),
        ...     step(
        ...         reduce=lambda key, values: max(values[0] // 2, 1),
        ...         repeat=until(lambda before, after: before == after, most=20),
        ...     ),
        ... ]''')
        >>> gm.run("job.py", "examples/books").output.collect()
        [('n', 1)]
    """
    is_counter = isinstance(condition, str) and ":" in condition
    if not callable(condition) and not is_counter:
        raise TypeError(
            f"until takes a function of two values, or a counter as 'GROUP:NAME', not {condition!r}"
        )
    if callable(condition) and not takes(condition, count=2):
        raise TypeError(
            "the function of until must take two values: those of a key before and after a round"
        )
    return Until(condition, most)


class Step(NamedTuple):
    name: str | None
    inputs: list[str] | None
    map: Function | dict[str, Function]
    map_batch: Function
    combine: Function
    reduce: Function
    join: Function
    how: str
    repeat: Until | None


def step(
    *,
    name: str | None = None,
    inputs: str | Sequence[str] | None = None,
    map: Function | dict[str, Function] = None,
    map_batch: Function = None,
    combine: Function = None,
    reduce: Function = None,
    join: Function = None,
    how: str = "inner",
    repeat: int | Until | None = None,
) -> Step:
    """A step in the list `steps` of a job file.

    Args:
        name: The name by which later steps and messages refer to it. By default its number, from 1.
        inputs: Names of the job's inputs and of earlier steps. By default the step before it, or
            all inputs for the first step.
        map: A function, or a dictionary with one for each input. Without it, the pairs of an
            earlier step pass unchanged.
        map_batch: An alternative to `map` that gets lists of records, for a step that reads only
            inputs of the job.
        combine: Shrinks a key's values before the shuffle. A join cannot have one.
        reduce: Gets the key, and a list of its values from each input. A step with neither `reduce`
            nor `join` only maps.
        join: An alternative to `reduce`, for two inputs: gets the key and one value from each.
        how: The kind of `join`: "inner", "left" or "right".
        repeat: A number of rounds, or the result of `until`.

    Examples:
        >>> from pathlib import Path
        >>> _ = Path("job.py").write_text('''
        ... from gristmill import step
        ... steps = [
        ...     step(
        ...         map=lambda _, line: [(word, 1) for word in line.split()],
        ...         reduce=lambda word, ones: sum(ones),
        ...     ),
        ...     step(
        ...         map=lambda word, n: [("most", (n, word))],
        ...         reduce=lambda key, counts: max(counts)[1],
        ...     ),
        ... ]''')
        >>> gm.run("job.py", "examples/books").output.collect()
        [('most', 'the')]
    """
    maps = map.values() if isinstance(map, dict) else [map]
    for function in (*maps, map_batch, combine, reduce, join):
        if function is not None and not callable(function):
            raise TypeError(f"step takes functions, not {function!r}")

    if map and map_batch:
        raise TypeError("step takes map or map_batch, not both")
    if join and (combine or reduce):
        raise TypeError("a step with join has no combine or reduce; add another step for them")

    if how not in ("inner", "left", "right"):
        raise TypeError(
            f"how must be 'inner', 'left' or 'right', not {how!r}; for a full join use reduce"
        )

    if how != "inner" and not join:
        raise TypeError("a step with how needs join too")
    if combine and not reduce:
        raise TypeError("a step with combine needs reduce too")
    if repeat is not None and not isinstance(repeat, Until):
        repeat = Until(condition=None, most=repeat)
    if repeat and not is_positive_integer(repeat.most):
        raise TypeError(
            "the number of rounds of a repeated step must be a positive integer, not "
            f"{repeat.most!r}"
        )

    sources = None if inputs is None else names(inputs)
    if name is not None:
        name = names(name)[0]
    return Step(name, sources, map, map_batch, combine, reduce, join, how, repeat)


def is_positive_integer(value: object) -> bool:
    return isinstance(value, int) and value > 0


def names(value: Any) -> list[str]:
    listed = list(value) if isinstance(value, (list, tuple, dict)) else [value]
    if not listed or not all(isinstance(name, str) for name in listed):
        raise TypeError(f"names of inputs and steps must be strings, not {value!r}")
    return listed


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    """Like `inspect.signature`, but does not evaluate annotations.

    Since Python 3.14 they are lazy, and may use undefined names.
    """
    if sys.version_info >= (3, 14):
        import annotationlib

        return inspect.signature(function, annotation_format=annotationlib.Format.STRING)
    return inspect.signature(function)


def first_parameter(function: Callable[..., Any]) -> str | None:
    try:
        return next(iter(signature_of(function).parameters), None)
    except (TypeError, ValueError):
        return None


def takes(function: Callable[..., Any], count: int) -> bool:
    """Whether a function can be called with this many arguments.

    True if its signature is unknown.
    """
    try:
        signature = signature_of(function)
    except (TypeError, ValueError):
        return True
    try:
        signature.bind(*range(count))
    except TypeError:
        return False
    return True


class Functions(NamedTuple):
    """The functions of a job without steps, or of a pass."""

    map: Function = None
    map_batch: Function = None
    combine: Function = None
    reduce: Function = None
    partition: Function = None
    shuffle: Function = None
    join: Function = None
    how: str = "inner"


def has_steps(namespace: dict[str, Any]) -> bool:
    steps = namespace.get("steps")
    if isinstance(steps, Step):
        return True
    return isinstance(steps, (list, tuple)) and any(isinstance(item, Step) for item in steps)


class Graph:
    """The inputs and steps of a job file. The constructor raises TypeError if they are invalid."""

    def __init__(self, namespace: dict[str, Any]) -> None:
        declared = namespace.get("inputs")
        self.is_named = declared is not None
        self.inputs = names(declared) if self.is_named else ["input"]
        self.formats = declared if isinstance(declared, dict) else {}
        if not all(isinstance(format_, (str, type(None))) for format_ in self.formats.values()):
            raise TypeError("the formats in inputs must be strings, such as 'csv'")
        if not all(isinstance(step, Step) for step in namespace["steps"]):
            raise TypeError("steps must be a list of calls of step")

        self.steps: list[Step] = []
        sources = self.inputs
        for number, step in enumerate(namespace["steps"], 1):
            name = step.name or str(number)
            step = step._replace(name=name, inputs=step.inputs or sources)
            self.steps.append(step)
            self.check(step)
            sources = [name]

    def check(self, step: Step) -> None:
        sources = step.inputs or []
        if isinstance(step.map, dict):
            for name in step.map:
                if name not in sources:
                    raise TypeError(
                        f"step {step.name} has a map function for {name!r}, "
                        f"but reads {', '.join(sources)}"
                    )

        reads_step = any(source not in self.inputs for source in sources)
        if step.map_batch and reads_step:
            raise TypeError(
                f"step {step.name} reads the pairs of a step, so it needs map instead of map_batch"
            )

        if step.combine and len(sources) > 1:
            raise TypeError(
                f"step {step.name} is a join, which has no combine; combine in a step before it"
            )

        has_two_sources = len(sources) == 2
        if step.join and has_two_sources and not takes(step.join, count=3):
            raise TypeError(
                f"the join function of step {step.name} must take a key, and a value of each of "
                f"{', '.join(sources)}"
            )

        if step.reduce and not takes(step.reduce, count=1 + len(sources)):
            values = ", ".join(sources) if len(sources) > 1 else "values"
            raise TypeError(f"the reduce function of step {step.name} must take (key, {values})")

    def describe(self) -> dict[str, Any]:
        """Describes the graph as JSON data, for the program that runs the passes."""

        def repeat(until: Until) -> dict[str, Any]:
            max_rounds = min(int(until.most), MAX_ROUNDS)
            if isinstance(until.condition, str):
                return {"most": max_rounds, "until": {"counter": until.condition}}
            if until.condition:
                return {"most": max_rounds, "until": "converged"}
            return {"most": max_rounds, "until": None}

        def described(step: Step) -> dict[str, Any]:
            sources = [
                {"name": name, "maps": bool(mapper(step, name) or step.map_batch)}
                for name in step.inputs or []
            ]
            rounds = repeat(step.repeat) if step.repeat else None
            join = step.how if step.join else None
            return {
                "name": step.name,
                "sources": sources,
                "reduces": bool(step.reduce or join),
                "repeat": rounds,
                "join": join,
            }

        inputs = [{"name": name, "format": self.formats.get(name)} for name in self.inputs]
        return {"inputs": inputs, "steps": [described(step) for step in self.steps]}

    def of_pass(self, pass_: Pass) -> tuple[Functions, str | None]:
        """Returns the functions of a pass, and the key passed to `map` with input records, or None
        to use the file name.

        The reduce function of a join takes the key and a sequence with the values of each source.
        """
        step = self.steps[pass_["step"]]
        work = pass_["work"]
        if work == "write":
            return Functions(), None
        if work == "compare":
            return Functions(reduce=comparison(step.repeat)), None
        if step.join and work in ("probe", "reduce"):
            return Functions(join=step.join, how=step.how), None

        sources = step.inputs or []
        source = sources[pass_["source"]]
        reduce = step.reduce
        if reduce and len(pass_["reads"]) > 1:
            return Functions(reduce=lambda key, sides: reduce(key, *sides)), None

        functions = Functions(mapper(step, source), step.map_batch, step.combine, reduce)
        key = source if self.is_named else None
        return functions, key


def mapper(step: Step, source: str) -> Function:
    return step.map.get(source) if isinstance(step.map, dict) else step.map


def comparison(repeat: Any) -> Function:
    """Returns a reduce function that emits one record for each key whose values have not converged
    in the last round.
    """

    def compare(key: Any, sides: Sequence[Sequence[Any]]) -> tuple[None, None] | None:
        before, after = sides
        is_same = len(before) == len(after) and all(map(repeat.condition, before, after))
        return None if is_same else (None, None)

    return compare
