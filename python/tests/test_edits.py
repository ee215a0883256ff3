"""After any edit of a small project, a run with a checkpoint gives what a run without one gives."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from conftest import PROGRAM, chance_for

# Each <name> is a number that an edit changes, and that shows in the result.
SHARED = {
    "rules/__init__.py": "from rules.rates import Tariff, scaled\n",
    "rules/rates.py": """\
import importlib, os
BASE = int(open(os.path.join(os.path.dirname(__file__), "base.txt")).read())
LIMITS = {"most": <limit>}
class Tariff:
    fee = <fee>
    def total(self, n): return n + self.fee + <method_of_module>
def scaled(n, base=BASE):
    return [n, base, LIMITS["most"], importlib.import_module("plug" + "in").N, os.environ["SHOP_" + "RATE"], note(n)]
def note(n):
    with open(os.path.join(os.path.dirname(__file__), f"note-{n}")) as file:
        return file.read()
""",
    "rules/base.txt": "<file_at_import>",
    "rules/note-1": "<opened_file>",
    "plugin.py": "N = <plugin>\n",
    "lazy.py": "import deeper\ndef get(): return deeper.N\n",
    "deeper.py": "N = <imported_lazily>\n",
    "pure.py": "FAST, SLOW = object(), object()\nMODE = [FAST, SLOW][<identity> % 2]\ndef mode(): return MODE is FAST\n",
    "site-packages/outer.py": "import inner\ndef get(): return inner.N\n",
    "site-packages/inner.py": "N = <installed>\n",
    "archive.zip": "N = <zipped>\n",
}
FUNCTIONS = """\
import dataclasses, datetime, decimal, enum, functools, inspect, os, sys
import gristmill as gm
import pure, rules
decimal.getcontext().prec = 2 + <precision> % 20
LEAST, HIDDEN = <global_>, <reflected>
class Level(enum.Enum):
    HIGH = <enum>
@dataclasses.dataclass
class Order:
    n: int
    tax: int = <default>
    def total(self): return [self.n, self.tax, <method>]
class Prompt:
    "<docstring>"
def handler(): return <handler>
@functools.lru_cache(None)
def model(): return <cached>
def times(n):
    return lambda f: functools.wraps(f)(lambda *given: [f(*given), n])
@times(<decorator>)
def helper(n):
    class Local:
        m = <local_class>
    return [n, LEAST, Level.HIGH.value, model(), Local.m, pure.mode()]
def first(line):
    return int(line) % 2, (Order(int(line)), rules.Tariff(), <map>)
def second(values):
    return [(order.total(), tariff.total(1), own, helper(<reduce>)) for order, tariff, own in values]
def third(value):
    import lazy, outer, zipped
    value = [value, inspect.getdoc(Prompt)]
    return [value, rules.scaled(1), lazy.get(), outer.get(), zipped.N, str(1 / decimal.Decimal(3)), datetime.datetime.fromtimestamp(0).minute]
"""
JOB = """
def fourth(_, values): return [list(values), globals()["HID" + "DEN"], [f() for f in HANDLERS]]
HANDLERS = [handler]
steps = [
    step(map=lambda _, line: [first(line)], reduce=lambda _, values: second(values)),
    step(reduce=lambda _, values: [third(value) for value in values]),
    step(reduce=fourth),
]
"""
SCRIPT = """
gm.local(checkpoint=sys.argv[1][13:] if sys.argv[1:] else None)
groups = gm.read_text("in").map(first).group_by_key().map_values(second).cache()
print(groups.group_by_key().map_values(third).group_by_key().map_values(lambda value: [value, HIDDEN, handler()]).collect())
"""


def write(files: dict[str, str], numbers: dict[str, int], comments: int) -> None:
    for name, text in files.items():
        text, path = re.sub(r"<(\w+)>", lambda found: str(numbers[found[1]]), text), Path("project", name)
        text = "# A comment.\n" * comments + text if name.endswith(".py") and "site-packages" not in name else text
        path.parent.mkdir(parents=True, exist_ok=True)
        if name.endswith(".zip"):
            with zipfile.ZipFile(path, "w") as archive:
                archive.writestr(zipfile.ZipInfo("zipped.py"), text)
        elif not path.exists() or path.read_text() != text:
            path.write_text(text)


@pytest.mark.each_version
@pytest.mark.parametrize("is_script", [False, True], ids=["job_file", "script"])
@pytest.mark.slow
def test_random_edits_leave_nothing_stale(is_script: bool) -> None:
    """GRISTMILL_LONG=1 makes 150 edits of each project."""
    files = {**SHARED, "main.py": FUNCTIONS + (SCRIPT if is_script else JOB)}
    numbers = dict.fromkeys([*re.findall(r"<(\w+)>", "".join(files.values())), "variable", "zone"], 1)
    chance, comments, before = chance_for(is_script), 0, ""
    edits = [name for _ in range(7) for name in chance.sample([*numbers, "comment"], len(numbers) + 1)]
    Path("in").write_text("1\n2\n3\n")
    folders = [os.path.abspath(f"project/{name}") for name in ("", "site-packages", "archive.zip")]

    def run(*flags: str) -> subprocess.CompletedProcess[str]:
        own = {"SHOP_RATE": str(numbers["variable"]), "TZ": f"UTC-0:{numbers['zone'] % 60}", "PYTHONDONTWRITEBYTECODE": "1"}
        job = [PROGRAM, "run", "python", "project/main.py", "in", f"--python={sys.executable}", f"--env=SHOP_RATE={own['SHOP_RATE']}"]
        own["PYTHONPATH"] = os.pathsep.join([*folders, os.environ.get("PYTHONPATH", folders[0])])
        words = [sys.executable, "project/main.py"] if is_script else [*job, "--env=PYTHONDONTWRITEBYTECODE=1"]
        done = subprocess.run([*words, *flags], env={**os.environ, **own}, capture_output=True, text=True)
        assert done.returncode == 0, done.stderr
        return done

    for edit in ["map", "comment", *edits[: 150 if os.environ.get("GRISTMILL_LONG") else 4]]:
        comments += edit == "comment"
        numbers.update({edit: numbers[edit] + 1} if edit in numbers else {})
        write(files, numbers, comments)
        kept, plain = run("--checkpoint=kept"), run()
        assert kept.stdout == plain.stdout and (plain.stdout == before) == (edit == "comment"), edit
        if edit == "comment":
            reused = re.findall(r"reused (\d+) of (\d+) map tasks? and (\d+) of (\d+)", kept.stderr)
            assert reused and all(a == b and c == d for a, b, c, d in reused), kept.stderr
        elif before:
            assert re.search("out of date|had changed", kept.stderr), (edit, kept.stderr)
        before = plain.stdout
