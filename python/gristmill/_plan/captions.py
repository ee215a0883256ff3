"""Says what a job does, for the lists and pages of a cluster."""

from __future__ import annotations

import os
import sys
from types import FrameType
from typing import Sequence, TypedDict

from gristmill._client.progress import is_notebook
from gristmill._operators.base import Operator
from gristmill._plan.explain import described_steps
from gristmill._plan.graph import FOR_CALLER, UNKEYED, Flow
from gristmill._plan.planner import Planner
from gristmill._script.masking import truncated

# Maximum characters of a title and of a step's text, and the maximum steps that get one. The spec
# of a job, which contains its plan, is limited to 64 KiB.
MAX_TITLE = 100
MAX_TEXT = 300
MAX_STEPS = 20
# The actions that return the records of their job, unless it stores them in batches. Others, such
# as `sum` and `top`, get partial results from the tasks.
RETURN_RECORDS = {"collect", "take", "first", "to_sequence", "iter_batches", "stream", "iteration"}


class Caption(TypedDict):
    """Mirrors `Caption` in server/src/trace/names.rs."""

    title: str
    steps: list[str]
    max_records: int | None


def caption_of(
    planner: Planner, last: Flow, sink: Sequence[Operator], take: int | None, name: str | None
) -> Caption:
    action = action_name()
    title = name or ": ".join(filter(None, (script_name(), action)))
    steps = ["\n".join(chains) for chains in described_steps(planner, last)[:MAX_STEPS]]

    max_records = None
    if action in RETURN_RECORDS and sink[-1] in (UNKEYED, FOR_CALLER):
        max_records = sys.maxsize if take is None else min(take, sys.maxsize)

    return Caption(
        title=shortened(title, MAX_TITLE),
        steps=[shortened(text, MAX_TEXT) for text in steps],
        max_records=max_records,
    )


def shortened(text: str, max_length: int) -> str:
    """Also escapes what is not UTF-8, which the program could not read."""
    return truncated(text.encode("utf-8", "backslashreplace").decode(), max_length)


def script_name() -> str:
    if is_notebook():
        # Jupyter's server tells the kernel which notebook it serves.
        return os.path.basename(os.environ.get("JPY_SESSION_NAME", "")) or "notebook"

    path = getattr(sys.modules.get("__main__"), "__file__", None) or "python"
    folder, file = os.path.split(path)
    return os.path.basename(folder) if file == "__main__.py" else file


def action_name() -> str:
    """The method of a Dataset that the user has called."""
    name = ""
    frame: FrameType | None = sys._getframe()
    while frame:
        module = str(frame.f_globals.get("__name__"))
        if not module.startswith("gristmill."):
            break

        code = frame.f_code
        is_method = module.startswith("gristmill._dataset.") and code.co_varnames[:1] == ("self",)
        if is_method and not code.co_name.startswith("_"):
            name = code.co_name
        frame = frame.f_back
    return name or "iteration"
