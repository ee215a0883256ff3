"""Times one quick function in each form that a Dataset takes, to show what a call costs.

    forms.py DATA ROUNDS [FORM...]

DATA has the inputs of survey.py. It prints the median seconds of each form, and the microseconds
for each row. Forms that run in dedicated interpreters get a tenth of the rows.
"""

from __future__ import annotations

import statistics
import sys
import tempfile
import time
from typing import Any, Callable, NamedTuple

import gristmill as gm

SHARE_FOR_ACTORS = 10


def label(text: str) -> str:
    return text[:4].upper()


def helper(row: Any) -> str:
    return label(row["note"])


def picky(row: Any) -> str:
    if row["id"] % 1500 == 0:
        raise ValueError("a bad row")
    return label(row["note"])


async def awaitable(row: Any) -> str:
    return label(row["note"])


class Model:
    def __call__(self, row: Any) -> str:
        return label(row["note"])

    def label(self, row: Any) -> str:
        return label(row["note"])


class Form(NamedTuple):
    apply: Callable[[Any], Any]
    has_actors: bool = False
    has_checkpoint: bool = False


def column(function: Any, **options: Any) -> Callable[[Any], Any]:
    return lambda rows: rows.with_column("label", function, **options)


FORMS = {
    "lambda": Form(column(lambda row: row["note"][:4].upper())),
    "helper": Form(column(helper)),
    "method": Form(column(Model().label)),
    "class": Form(column(Model)),
    "map": Form(lambda rows: rows.map(lambda row: {**row, "label": label(row["note"])})),
    "retries": Form(column(helper, retries=2)),
    "skip": Form(column(picky, on_error="skip")),
    "halves": Form(column(lambda rows: list(map(picky, rows)), format="list", on_error="skip")),
    "checkpoint": Form(column(helper), has_checkpoint=True),
    "version": Form(column(helper, version="1"), has_checkpoint=True),
    "interpreters": Form(column(Model, interpreters=2), has_actors=True),
    "timeout": Form(column(helper, timeout=60), has_actors=True),
    "max-failures": Form(column(picky, on_error="skip", max_failures=0.1), has_actors=True),
    "async": Form(column(awaitable), has_actors=True),
    "async-200": Form(column(awaitable, concurrency=200), has_actors=True),
    "threads": Form(column(helper, concurrency=16), has_actors=True),
}


def seconds_of(form: Form, path: str) -> float:
    with tempfile.TemporaryDirectory() as folder:
        with gm.local(checkpoint=f"{folder}/saved" if form.has_checkpoint else None):
            started = time.perf_counter()
            form.apply(gm.read_parquet(path)).write_parquet(f"{folder}/out")
            return time.perf_counter() - started


def main(data: str, rounds: str, *names: str) -> None:
    path = f"{data}/some.parquet"
    row_count = gm.read_parquet(path).count()
    with tempfile.TemporaryDirectory() as folder:
        few = f"{folder}/few"
        gm.read_parquet(path).limit(row_count // SHARE_FOR_ACTORS).write_parquet(few)

        seconds: dict[str, list[float]] = {name: [] for name in names or FORMS}
        for _round in range(int(rounds)):
            for name, times in seconds.items():
                times.append(seconds_of(FORMS[name], few if FORMS[name].has_actors else path))

    print("form | seconds | µs for each row")
    for name, times in seconds.items():
        rows = row_count // SHARE_FOR_ACTORS if FORMS[name].has_actors else row_count
        median = statistics.median(times)
        print(f"{name} | {median:.2f} | {median / rows * 1e6:.1f}")


if __name__ == "__main__":
    main(*sys.argv[1:])
