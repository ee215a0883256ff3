"""MapReduce from Python.

A script reads a `Dataset`, as in `read_json("logs/").map(...).sum_by_key().collect()`. A job file
defines `map` and `reduce`, or `steps`, and is started by `run` or by the command line. `local`,
`in_process` and `connect` choose where both run.
"""

from __future__ import annotations

import importlib
from typing import TYPE_CHECKING

from gristmill._job_file.steps import step, until
from gristmill._script.context import counter, input_file, interpreter, params, status
from gristmill._script.user_warnings import GristmillWarning

__version__ = "0.2.0"
__all__ = [
    "GristmillWarning",
    "counter",
    "input_file",
    "interpreter",
    "params",
    "status",
    "step",
    "until",
]
__all__ += [
    "Dataset",
    "Grouped",
    "JobError",
    "JoinOptions",
    "Options",
    "Place",
    "Profile",
    "Result",
    "SavedCalls",
    "Sink",
    "Table",
    "TableState",
    "WriteOptions",
    "connect",
    "from_list",
    "in_process",
    "local",
    "open_files",
    "prune_calls",
    "saved_calls",
    "together",
]
__all__ += [
    "read_calls",
    "read_csv",
    "read_dataset",
    "read_files",
    "read_json",
    "read_parquet",
    "read_skipped",
    "read_text",
    "result_of",
    "run",
]
__all__ += [
    "AccessError",
    "CheckError",
    "ClusterError",
    "DataError",
    "InputNotFoundError",
    "OutputExistsError",
    "TaskError",
    "UsageError",
]

if TYPE_CHECKING:
    from gristmill._client.errors import (
        AccessError,
        CheckError,
        ClusterError,
        DataError,
        InputNotFoundError,
        JobError,
        OutputExistsError,
        TaskError,
        UsageError,
    )
    from gristmill._client.places import Place, connect, in_process, local
    from gristmill._client.profile import Profile
    from gristmill._connectors.sink import Sink
    from gristmill._dataset.dataset import Dataset, Grouped
    from gristmill._dataset.joins import JoinOptions
    from gristmill._dataset.options import Options
    from gristmill._dataset.result import Result, result_of
    from gristmill._dataset.saved_calls import SavedCalls, prune_calls, read_calls, saved_calls
    from gristmill._dataset.sources import (
        from_list,
        open_files,
        read_csv,
        read_dataset,
        read_files,
        read_json,
        read_parquet,
        read_skipped,
        read_text,
        run,
    )
    from gristmill._dataset.table import Table, TableState
    from gristmill._dataset.together import together
    from gristmill._dataset.write_options import WriteOptions
else:

    def __getattr__(name):
        """Imports the client on first use.

        An eager import would slow the startup of every interpreter in a job.
        """
        modules = (
            "_connectors.sink",
            "_client.errors",
            "_client.places",
            "_dataset.table",
            "_dataset.dataset",
            "_dataset.sources",
            "_dataset.result",
            "_dataset.write_options",
            "_dataset.saved_calls",
            "_dataset.together",
        )
        if name in __all__:
            for module_name in modules:
                module = importlib.import_module(f"gristmill.{module_name}")
                # A module may also have an alias of this name for another library's type.
                value = getattr(module, name, None)
                if getattr(value, "__module__", "").startswith("gristmill"):
                    return value

        # Tools probe every module for private names, also in the interpreters of jobs.
        if name.startswith("_"):
            raise AttributeError(f"module 'gristmill' has no attribute {name!r}")

        from gristmill._client import hints, spellings

        try:
            raise hints.missing_attribute("module 'gristmill'", name, __all__, spellings.PACKAGE)
        except AttributeError as error:
            # Since Python 3.11, this leaves our frame out of the traceback.
            error.__traceback__ = None
            raise

    def __dir__():
        return [*__all__, "__version__"]
