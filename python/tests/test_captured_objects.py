"""The objects that a script's functions refer to have the same fingerprints in each run, and others once they differ."""

from __future__ import annotations

import importlib.util
import json
import os
import subprocess
import sys

import pytest

# Each defines `x`, which depends on `N`.
PLAIN = {
    "sets": "x = {'rye', 'oats', 'hay', N}, frozenset({('a', 'b'), ('c', 'd')})",
    "a subclass of set": "class Words(set): pass\nx = Words(['rye', 'oats', 'hay', 'spelt', N])",
    "a pattern": "import re\nx = re.compile(f'a{N}', re.I)",
    "the state of a vectorizer": "import types\nx = types.SimpleNamespace(stop_words=[N])\nx._stop_words_id = id(x.stop_words)",
    "what only looks like an address": "x = {'ref': f'order:{N}234567', '_stop_words_id': 1}",
}
MODEL = """
import enum, pydantic, typing
class Kind(str, enum.Enum):
    GRAIN = 'grain'
class Item(pydantic.BaseModel):
    kind: Kind
    size: typing.Literal['small', 'large'] = 'small'
    n: int = pydantic.Field(N, gt=0)
    @pydantic.field_validator('n')
    @classmethod
    def check(cls, n): return n
"""
LIBRARIES = {
    "pandas": "import pandas\nx = pandas.DataFrame({'item': ['rye', 'oats'], 'n': [1, N]})",
    "polars": "import polars\nx = polars.DataFrame({'item': ['rye', None], 'n': [1, N]})",
    "pyarrow": "import pyarrow\nx = pyarrow.table({'item': ['rye', None], 'n': [1, N]})",
    "numpy": "import numpy\nx = numpy.arange(N), numpy.random.default_rng(1)",
    "sklearn": "from sklearn.feature_extraction.text import TfidfVectorizer\nx = TfidfVectorizer(stop_words=['the']).fit([f'rye oats{N}'])",
    "pydantic": f"{MODEL}x = Item, Item(kind='grain', size='large'), pydantic.TypeAdapter(typing.List[Item])",
}
PRINTER = """
import functools, json, sys, types
from gristmill._checkpoint import calls, fingerprints, versions
from gristmill._plan import shipping

found = {}
for name, code in json.loads(sys.argv[1]).items():
    for n in (1, 2):
        sys.modules["__main__"] = main = types.ModuleType("__main__")
        exec(f"N = {n}\\n{code}\\ndef ask(row): return x", vars(main))
        for kind in (fingerprints.TaskWalk, calls.CallWalk, versions.VersionWalk):
            walk = kind(fingerprints.Main(None, {}, pickled=shipping.pickled))
            walk.depend("", functools.partial(main.ask, main.x))
            walk.run()
            found.setdefault(f"{name}, {kind.__name__}", []).append(sorted(walk.parts.items()))
print(json.dumps(found))
"""


def check(cases: dict[str, str]) -> None:
    words = [sys.executable, "-c", PRINTER, json.dumps(cases)]
    first, second = (json.loads(subprocess.check_output(words, env={**os.environ, "PYTHONHASHSEED": seed})) for seed in "12")
    assert first == second
    assert [name for name, (before, after) in first.items() if before == after] == []


@pytest.mark.each_version
def test_the_objects_of_python() -> None:
    check(PLAIN)


@pytest.mark.slow
@pytest.mark.one_version
def test_the_objects_of_libraries() -> None:
    pytest.importorskip("pandas")
    check({name: code for name, code in LIBRARIES.items() if importlib.util.find_spec(name)})
