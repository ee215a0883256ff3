"""Pickles the variables of the user's modules that functions read, for `_script/module_values.py`.

A cluster gets only those that the program has changed. Any other may depend on the machine, as a
device does, or may be a secret from the environment.
"""

from __future__ import annotations

import hashlib
import io
import os
import pickle
import subprocess
import sys
import tempfile
from typing import Any

from gristmill._client.errors import JobError
from gristmill._plan.captures import References, is_by_name
from gristmill._plan.shipping import FaithfulPickler
from gristmill._script import off_path
from gristmill._script.holdings import ABSENT
from gristmill._script.module_values import Sent, kind_of
from gristmill._script.references import is_module

# Maximum pickled bytes of a variable. A larger one is compared only by its type and length.
MAX_BYTES = 64 << 20
COMPARISON = """import sys
sys.path[:] = sys.argv[2:]
from gristmill._script.module_values import report_differences
report_differences(sys.argv[1])"""

# Whether a variable differs from that of a fresh import, by `key_of`.
known_differences: dict[object, bool] = {}


class BoundedFile(io.BytesIO):
    def write(self, data: Any) -> int:
        if self.tell() + memoryview(data).nbytes > MAX_BYTES:
            raise OverflowError
        return super().write(data)


def pickled(value: object) -> bytes | None:
    file = BoundedFile()
    try:
        FaithfulPickler(file).dump(value)
    except Exception:
        return None
    return file.getvalue()


def is_definition(value: Any, name: str) -> bool:
    """Whether an import gives this name the same module, function or class."""
    if is_module(value):
        return True
    return callable(value) and is_by_name(value) and value.__name__ == name


def values_read(references: References) -> list[Sent]:
    values = []
    for (module, cls, name), owner in references.read.items():
        value = vars(owner).get(name, ABSENT)
        if value is ABSENT or name.startswith("__") or is_definition(value, name):
            continue

        data = pickled(value)
        # A function that assigns such a variable loads its own model or client.
        if data is not None or name not in references.assigned:
            values.append(Sent(module, cls, name, data, kind_of(value)))
    return values


def key_of(sent: Sent) -> object:
    digest = hashlib.sha1(sent.data or b"").digest()
    # `importlib.reload` gives a module a new spec.
    return id(sys.modules[sent.module].__spec__), sent._replace(data=digest)


def changed_by_program(values: list[Sent]) -> list[Sent]:
    unknown = [sent for sent in values if key_of(sent) not in known_differences]
    if unknown:
        known_differences.update(zip(map(key_of, unknown), compare_with_imports(unknown)))
    return [sent for sent in values if known_differences[key_of(sent)]]


def compare_with_imports(values: list[Sent]) -> list[bool]:
    """Imports the modules in a new process on this machine."""
    with tempfile.TemporaryDirectory() as folder:
        path = os.path.join(folder, "values")
        with open(path, "wb") as file:
            pickle.dump((off_path.modules(), sys.argv, list(map(tuple, values))), file)

        command = [sys.executable, "-c", COMPARISON, path, *map(os.path.abspath, sys.path)]
        process = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True)
        if process.returncode:
            error = process.stderr.decode(errors="replace").strip()
            raise JobError(f"a new interpreter cannot import the functions' modules: {error}")

        with open(path, "rb") as file:
            answers: list[bool] = pickle.load(file)
        return answers
