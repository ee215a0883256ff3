"""A function's identity changes with every edit that could change a result, and with few others."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import textwrap
from pathlib import Path
from typing import Any, Dict, NamedTuple

import gristmill as gm
import pytest
from gristmill._checkpoint import named_files, source_files

# Runs the script of each folder in a fork, up to its last job, and prints how that would be saved.
# The job of a `cache` really runs.
PLANNER = """
import json, os, sys, traceback, types
import gristmill as gm
from gristmill._checkpoint import source_files
from gristmill._plan import saving as savings, shipping

def plan(path):
    os.chdir(os.path.dirname(path))
    os.makedirs("kept/_calls/" + "5" * 24, exist_ok=True)
    sys.path[0] = os.getcwd()
    sys.modules["__main__"] = main = types.ModuleType("__main__")
    main.__file__ = path
    with open(path) as file:
        exec(compile(file.read(), path, "exec"), vars(main))

def saving_of(planner, *arguments):
    saving = usual(planner, *arguments)
    calls = [(name, n) for name, chain in planner.chains.items() for n, op in enumerate(chain) if op.function_with_options]
    if not calls:
        return saving
    name, n = calls[-1]
    (imported_key,), *_ = saving.imports[name].get(n, ([None], False))
    print(json.dumps([saving.call_identities[name][n][0], imported_key, saving.tasks["fingerprints"][name]]), flush=True)
    os._exit(0)

usual, savings.saving_of = savings.saving_of, saving_of
# A function with reflection would have all files of the repository parsed.
sys.path[1:] = [folder for folder in sys.path[1:] if "/lib/python" in folder]
source_files.installed = lambda shipped: "the same packages"
for line in sys.stdin:
    if not os.fork():
        try:
            plan(line.strip())
        except BaseException:
            traceback.print_exc()
        print("null", flush=True)
        os._exit(1)
    os.wait()
"""
HEAD = "import dataclasses, functools, os, sys\nimport gristmill as gm\ngm.local(checkpoint='kept', threads=1)\nrows = gm.from_list([1])\n"
# A project's files. `<before|after>` marks an edit.
Files = Dict[str, str]


class Digests(NamedTuple):
    identity: str
    # The key of format 5, unless its calls may be stale.
    imported_key: str | None
    task: str


@pytest.fixture(scope="module")
def planner() -> Any:
    # A word in any variable may name a module, and Cargo's variables have whole sentences.
    variables = {name: text for name, text in os.environ.items() if name == "PATH" or name.startswith(("GRISTMILL_", "PYTHON"))}
    with subprocess.Popen(
        [sys.executable, "-B", "-c", PLANNER], env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        yield process


def digests(planner: Any, project: str | Files, is_edited: bool) -> Digests:
    files = {"job.py": project} if isinstance(project, str) else project
    for name, text in files.items():
        first, *rest = textwrap.dedent(text).split("<")
        for piece in rest:
            edit, _, unchanged = piece.partition(">")
            first += edit.split("|")[is_edited] + unchanged
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(HEAD + first if name in ("job.py", "other.py") else first)

    script = "other.py" if is_edited and "other.py" in files else "job.py"
    print(os.path.abspath(script), file=planner.stdin, flush=True)
    return Digests(*json.loads(planner.stdout.readline()))


ASK = "\nrows.map(ask, retries=1).collect()"
VERSIONED = "\nrows.map(ask, version='1').collect()"
DOC = "@dataclasses.dataclass\nclass Doc:\n    n: int\n    def prompt(self): return <1|2>\n"
ASKS_DOC = "def ask(doc): return doc.prompt()\n"
MODULE_DOC = "class Doc:\n    def prompt(self): return <1|2>\n"
RULES = "RULE = <1|2>"

MATTER: dict[str, str | Files] = {
    "a method of a list's records": f"{DOC}{ASKS_DOC}rows = gm.from_list([Doc(1)]){ASK}",
    "a method of an earlier step's records": f"{DOC}{ASKS_DOC}rows = rows.map(Doc).sort_by(id){ASK}",
    "a method of cached records": f"{DOC}{ASKS_DOC}rows = rows.map(lambda n: Doc(n)).cache(){ASK}",
    "a method of imported records": {"docs.py": MODULE_DOC, "job.py": f"import docs\n{ASKS_DOC}rows = gm.from_list([docs.Doc()]){ASK}"},
    "a method of records from a late import": {
        "docs.py": MODULE_DOC,
        "job.py": f"def parse(n):\n    import docs\n    return docs.Doc()\n{ASKS_DOC}rows = rows.map(parse){ASK}",
    },
    "a base class of the records": f"class Base:\n    def __str__(self): return '<a|b>'\nclass Doc(Base): pass\nask = str\nrows = gm.from_list([Doc()]){ASK}",
    "a step that returns itself": f"class Step:\n    size = <1|2>\n    def __call__(self, n): return self\ndef ask(step): return step.size\nrows = rows.map(Step()){ASK}",
    "a function as a record": {
        "rules.py": "def strict(): return <1|2>",
        "job.py": f"import rules\ndef ask(rule): return rule()\nrows = rows.map(lambda n: rules.strict){ASK}",
    },
    "a docstring that a library reads": f"import inspect\nclass Task: '<French|German>'\ndef ask(n): return inspect.getdoc(Task){ASK}",
    "a new docstring": f"import inspect\nclass Task: <pass|'German'>\ndef ask(n): return inspect.getdoc(Task){ASK}",
    "the docstring of a dataclass": f"import pydoc\n@dataclasses.dataclass\nclass Task: '<a|b>'\ndef ask(n): return pydoc.getdoc(Task()){ASK}",
    "a docstring by its name": f"class Task: '<a|b>'\ndef ask(n): return getattr(Task, '__doc__'){ASK}",
    "an assigned docstring": f"import inspect\ndef tool(): pass\ntool.__doc__ = '<a|b>'\ndef ask(n): return inspect.getdoc(tool){ASK}",
    "another script's function of this name and version": {
        "job.py": f"def ask(n): return 1{VERSIONED}",
        "other.py": f"def ask(n): return 2{VERSIONED}",
    },
    "a registry": f"RULES = {{}}\ndef rule(f): RULES[f.__name__] = f\n@rule\ndef a(): return <1|2>\ndef ask(n): return RULES['a'](){ASK}",
    "a decorator": f"def times(f): return functools.wraps(f)(lambda n: f(n) * <1|2>)\n@times\ndef ask(n): return n{ASK}",
    "a partial": f"ask = functools.partial(round, ndigits=<1|2>){ASK}",
    "a global that a query names": f"LEAST = <1|2>\ndef ask(n): return os.system('n == @LEAST')\nrows = rows.map(lambda n: LEAST){ASK}",
    "a global that is looked up": f"def a(): return <1|2>\ndef ask(n): return globals()[chr(97)](){ASK}",
    "a file": {"prompt": "<a|b>", "job.py": "rows.map(abs, depends_on='prompt').collect()"},
    "a folder, with a version": {"weights/a/b": "<a|b>", "job.py": "rows.map(abs, depends_on=['weights'], version='1').collect()"},
    "the version": "rows.map(abs, version='<1|2>').collect()",
    "a module's variable in a lambda": {"config.py": RULES, "job.py": f"import config\nask = lambda n: config.RULE{VERSIONED}"},
    "a class's variable in a lambda": f"class Config:\n    MODEL = <1|2>\nconfig = Config()\nask = lambda n: config.MODEL{VERSIONED}",
    "the environment in a lambda": f"os.environ['MODEL'] = '<a|b>'\nask = lambda n: os.environ['MODEL']{VERSIONED}",
    "a default of a lambda": f"for m in [<1|2>]:\n    ask = lambda n, m=m: m{VERSIONED}",
    "a default from a loop": f"for m in [<1|2>]:\n    def ask(n, verbose=False, m=m): return m{VERSIONED}",
    "a default from a factory": f"def make(m):\n    def ask(n, *, m=m): return m\n    return ask\nask = make(<1|2>){VERSIONED}",
    "a loop around the action": "def ask(n): return m\nfor m in [<1|2>]:\n    rows.map(ask, version='1').collect()",
    "a class from a loop": f"for m in [<1|2>]:\n    class ask:\n        model = m\n        def __call__(self, n): return self.model{VERSIONED}",
    "arguments": "class Ask:\n    def __init__(self, m): pass\n    def __call__(self, n): pass\nrows.map(Ask, args=[<1|2>], version='1').collect()",
    "a builtin": f"from <math|cmath> import sqrt as ask{VERSIONED}",
}
LIBRARY_ASK = "def ask(row): return os.getenv('A'), row.text\n"
HARMLESS: dict[str, str | Files] = {
    "comments and lines": f"<|\n\n# A comment.\n>{LIBRARY_ASK}{ASK}",
    "another function": f"def other(): return <1|2>\n{LIBRARY_ASK}{ASK}",
    "a global named like an attribute": f"text = <1|2>\n{LIBRARY_ASK}{ASK}",
    "an earlier step's code, values and options": f"LEAST = <1|2>\n{LIBRARY_ASK}rows = rows.map(lambda n: <LEAST|n + LEAST><|, retries=2>){ASK}",
    "an earlier step's class": f"class Step:\n    def __call__(self, n): return <1|2>\n{LIBRARY_ASK}rows = rows.map(Step){ASK}",
    "an earlier cache, sort and limit": f"{DOC.replace('<1|2>', '1')}{ASKS_DOC}rows = rows.map(Doc)<|.cache().sort_by(id).limit(9)>{ASK}",
    "an earlier cache of plain records": f"{ASKS_DOC}rows = rows.map(lambda n: os.sep)<|.cache()>{ASK}",
    "a class of later records": f"{DOC}{ASKS_DOC}rows.map(ask, retries=1).map(Doc).collect()",
    "the method and the options": f"{LIBRARY_ASK}rows.<map(ask, retries=1)|with_column('a', ask, concurrency=4, reads='b')>.collect()",
    "a method called eval": f"def other(): return <1|2>\ndef ask(model): return model.eval(), model.modules(), vars(model){ASK}",
    "another script, and a client": {
        "llm.py": "import threading\nclient = threading.Lock()\ndef ask(n): return client",
        "job.py": f"from llm import ask{ASK}",
        "other.py": f"from llm import ask\nrows = rows.map(abs){ASK}",
    },
    "the spelling of a path": {"prompt": "a", "job.py": "rows.map(abs, depends_on='<|./>prompt').collect()"},
    "code and literal defaults": f"M = <1|2>\ndef ask(n<|, verbose=False, *, stop=('a', -1)>): return <1|M>{VERSIONED}",
    "a new default beside a captured one": f"def make(m):\n    def ask(n, m=m<|, verbose=False>): pass\n    return ask\nask = make(1){VERSIONED}",
    "the code behind a cache": f"@functools.lru_cache(None)\ndef ask(n): return <1|2>{VERSIONED}",
    "the code of an argument": f"{DOC}ask = functools.partial(max, key=Doc(1)){VERSIONED}",
    "a function that a lambda calls": {
        "llm.py": "def ask(n): return <1|2>",
        "job.py": f"import llm\nask = lambda n: llm.ask(n){VERSIONED}",
    },
    "a loop's variable named like an attribute": "def ask(row): return row.text\nfor text in [<1|2>]:\n    rows.map(ask, version='1').collect()",
    "a script with the same function": {"job.py": f"def ask(n): return 1{VERSIONED}", "other.py": f"def ask(n): return 1{VERSIONED}"},
    "a docstring that nothing can read": f"class Task: '<a|b>'\ndef ask(n): return Task(){ASK}",
}


@pytest.mark.each_version
@pytest.mark.all_cases
@pytest.mark.parametrize("edit", MATTER)
def test_an_edit_that_matters_leaves_nothing_saved_in_use(edit: str, planner: Any) -> None:
    before = digests(planner, MATTER[edit], is_edited=False)
    after = digests(planner, MATTER[edit], is_edited=True)
    assert before.identity != after.identity and before.task != after.task
    assert after.imported_key is None or after.imported_key != before.imported_key


@pytest.mark.each_version
@pytest.mark.all_cases
@pytest.mark.parametrize("edit", HARMLESS)
def test_a_harmless_edit_keeps_the_identity(edit: str, planner: Any) -> None:
    before = digests(planner, HARMLESS[edit], is_edited=False)
    assert digests(planner, HARMLESS[edit], is_edited=True).identity == before.identity


@pytest.mark.each_version
def test_two_decorators_of_one_function_share_no_calls(planner: Any) -> None:
    decorator = "def {0}(f):\n    @functools.wraps(f)\n    def wrapper(n): return f(n).{0}()\n    return wrapper\n"
    project = f"{decorator.format('upper')}{decorator.format('lower')}def name(n): pass\nask = <upper|lower>(name){VERSIONED}"
    assert digests(planner, project, is_edited=False).identity != digests(planner, project, is_edited=True).identity


@pytest.mark.each_version
def test_the_identity_of_a_function_with_a_version_never_changes(planner: Any) -> None:
    found = digests(planner, f"def make(m):\n    def ask(n): return m\n    return ask\nask = make('a'){VERSIONED}", is_edited=False)
    assert found[:2] == ("6ee9457a0dea92a6115ef64ba2e303bd", "054c5c2a8876f4660793f9e05afd9eb9")


def test_the_first_docstring_in_a_checkpoint_keeps_the_identity_of_earlier_releases(planner: Any) -> None:
    project = f"class Task: '<a|b>'\ndef ask(n): return os.sep, Task{ASK}"
    first = digests(planner, project, is_edited=False)
    assert digests(planner, project, is_edited=True).identity != first.identity
    assert digests(planner, project, is_edited=False).identity == first.identity

    shutil.rmtree("kept")
    assert digests(planner, project, is_edited=True)[:2] == first[:2]


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"keep": True}], ids=["checkpoint", "keep"])
def test_a_changed_file_is_read_again(options: dict[str, Any]) -> None:
    class Prompted:
        def __init__(self) -> None:
            self.prompt = Path("prompt").read_text()

        def __call__(self, _: int) -> str:
            return self.prompt

    answers = gm.from_list([1]).map(Prompted, depends_on=Path("prompt"), version="1", **options)
    with gm.local(threads=1, checkpoint=None if options else "kept"):
        for prompt in ("one", "two"):
            Path("prompt").write_text(prompt)
            assert answers.collect() == [prompt]

        os.unlink("prompt")
        with pytest.raises(FileNotFoundError, match="depends_on names a file that is missing.*prompt"):
            answers.collect()


def test_an_unchanged_file_is_read_once(monkeypatch: pytest.MonkeyPatch) -> None:
    reads = []
    usual = source_files.digest_of_file
    monkeypatch.setattr(source_files, "digest_of_file", lambda path: reads.append(path) or usual(path))
    monkeypatch.setattr(named_files, "SETTLED_SECONDS", -1)

    found = []
    for weights in ("a", None, "bb", None):
        if weights:
            Path("weights").write_text(weights)
        found.append(named_files.digest_of("weights"))
    assert len(reads) == 2 and found[0] == found[1] != found[2] == found[3]
