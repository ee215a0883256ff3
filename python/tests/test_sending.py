"""Functions reach other interpreters however their modules were loaded. If one cannot, the error names the cause."""

from __future__ import annotations

import functools
import importlib.util
import os
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import gristmill as gm
import pytest

LAZY_PYTHON = f"{os.environ['GRISTMILL_TOOLS']}/python3.15/bin/python"


class Client:
    def __init__(self) -> None:
        self.lock = threading.Lock()


def unsendable(how: str) -> gm.Dataset[Any]:
    llm = Client()

    def helper() -> Client:
        return llm

    class Ask:
        def __init__(self, client: object = None) -> None:
            self.client = client

        def __call__(self, _: int) -> object:
            return self.client

    numbers = gm.from_list([1])
    return {
        "captured": lambda: numbers.map(lambda _: llm),
        "in a helper": lambda: numbers.sort_by(lambda _: helper()),
        "in an instance": lambda: numbers.map(Ask(llm)),
        "in a partial": lambda: numbers.map(functools.partial(max, key=llm)),
        "an argument": lambda: numbers.map(Ask, kwargs={"client": llm}),
    }[how]()


@pytest.mark.parametrize(
    ("how", "name"),
    [
        ("captured", "the variable llm"),
        ("in a helper", "the variable llm"),
        ("in an instance", "the variable client"),
        ("in a partial", "the argument key of a partial"),
        ("an argument", "the argument client of Ask"),
    ],
)
@pytest.mark.all_cases
def test_a_client_that_cannot_be_pickled_is_named(how: str, name: str) -> None:
    with pytest.raises(TypeError, match=rf"refers to {name} \(of the class Client\).*in the __init__ of a class"):
        unsendable(how).collect()


@pytest.mark.slow
def test_a_test_module_can_be_sent_in_the_import_mode_importlib() -> None:
    Path("checks/unit").mkdir(parents=True)
    Path("checks/unit/test_job.py").write_text(
        "import dataclasses\nimport gristmill as gm\n"
        "@dataclasses.dataclass\nclass Doc:\n    n: int\n"
        "def double(doc): return Doc(2 * doc.n)\n"
        "def test_job(): assert gm.from_list([Doc(1)]).map(double).collect() == [Doc(2)]\n"
    )
    # Unlike `python -m pytest`, the command `pytest` leaves the current folder out of `sys.path`.
    code = "import sys\nsys.path.remove('')\nimport pytest\nsys.exit(pytest.main(['--import-mode=importlib', 'checks']))"
    assert subprocess.run([sys.executable, "-c", code]).returncode == 0


@pytest.mark.parametrize("name", ["loaded_plugin", "loaded.by.path"])
def test_a_module_that_was_loaded_by_its_path_can_be_sent(name: str, place: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = tmp_path / "some-file.py"
    path.write_text("import threading\nlock = threading.Lock()\ndef double(n):\n    with lock: return 2 * n")
    spec: Any = importlib.util.spec_from_file_location(name, path)
    module = importlib.util.module_from_spec(spec)
    monkeypatch.setitem(sys.modules, name, module)
    if "." in name:
        monkeypatch.setitem(sys.modules, "loaded", type(sys)("loaded"))
    spec.loader.exec_module(module)

    assert gm.from_list([1]).map(module.double).collect() == [2]


@pytest.mark.one_version
@pytest.mark.slow
@pytest.mark.skipif(not os.path.exists(LAZY_PYTHON), reason="needs Python 3.15, which .ci/tools installs")
def test_lazy_imports_can_be_sent_and_an_edit_behind_one_is_seen() -> None:
    code = """
import gristmill as gm
lazy import json
lazy from rules import shout
lazy import helpers
lazy import missing_and_unused
gm.local(checkpoint="kept")
print(gm.from_list(["a"]).map(lambda text: helpers.quoted(shout(json.dumps(text))), retries=1).collect())
"""
    Path("helpers.py").write_text("lazy import textwrap\ndef quoted(text): return textwrap.dedent(text)")
    for suffix in ("!", "!?"):
        Path("rules.py").write_text(f"def shout(text): return text + {suffix!r}")
        assert subprocess.check_output([LAZY_PYTHON, "-c", code], text=True) == f"""['"a"{suffix}']\n"""
