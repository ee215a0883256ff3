"""Refuses a repeated step that waits for a misspelt counter.

Such a step would end after one round. While a job runs, that looks like input that was stable from
the start, so only the file's text can tell.
"""

from __future__ import annotations

import ast
import warnings
from typing import Iterator, Sequence

from gristmill._job_file.steps import Step
from gristmill._script.failures import UserError

# A name of ten letters reaches this if two of them are wrong.
MIN_RESEMBLANCE = 0.8


def check_counters(file_name: str, source: bytes, steps: Sequence[Step]) -> None:
    conditions = [step.repeat.condition for step in steps if step.repeat]
    awaited = [condition for condition in conditions if isinstance(condition, str)]
    if not awaited:
        return

    # Few files get this far, and the import would slow the start of every interpreter.
    from difflib import get_close_matches

    counted = list(counters_in(source))
    if None in counted:
        return

    names = [name for name in counted if name]
    for name in awaited:
        similar = get_close_matches(name, names, n=1, cutoff=MIN_RESEMBLANCE)
        if similar and name not in names:
            raise UserError(
                f"{file_name} repeats a step until {name!r} is 0, but counts {similar[0]!r}; "
                "use the same name in both places"
            )


def counters_in(source: bytes) -> Iterator[str | None]:
    """The "GROUP:NAME" of each call of `counter`, or None if the code computes it."""
    with warnings.catch_warnings():
        # Compiling the file has already printed its syntax warnings.
        warnings.simplefilter("ignore")
        tree = ast.parse(source)

    for node in ast.walk(tree):
        if not isinstance(node, ast.Call):
            continue
        if "counter" not in (getattr(node.func, "attr", None), getattr(node.func, "id", None)):
            continue

        parts = [str(part.value) for part in node.args[:2] if isinstance(part, ast.Constant)]
        yield ":".join(parts) if len(parts) == 2 else None
