"""The proof finds the fields that a function reads, or gives up. It never misses one."""

from __future__ import annotations

import json
import random
import sys
import textwrap
from types import ModuleType
from typing import Any

import pytest
from gristmill._script.subscripts import Proof, proof_of

pytestmark = pytest.mark.each_version

PRELUDE = """
import argparse, dataclasses, functools, json, math, operator, types
A, B = "a", "b"
def same(value): return value
def first(row): return row["a"]
def pick(row, name="c", *, other="d"): return row[name], row.get(other)
def second(_, row): return row[B]
class Base:
    column = "a"
    def __call__(self, row): return self.read(row)
    def read(self, row): return row[self.column]
    @staticmethod
    def static(row): return row["c"]
    @classmethod
    def of_class(cls, row): return row[cls.column]
class Model:
    def __init__(self, name="a"): self.name = name
    def __call__(self, row): return row[self.name]
"""


def loaded(source: str) -> dict[str, Any]:
    """The globals of a script. The last line may be an expression, whose value becomes `f`."""
    *lines, last = textwrap.dedent(source).strip().splitlines()
    if not last.startswith((" ", "def ", "async ", "class ")):
        last = f"f = {last}"

    namespace: dict[str, Any] = {"__name__": "__main__"}
    exec(compile(PRELUDE + "\n".join([*lines, last]), "/scripts/job.py", "exec"), namespace)
    return namespace


def proof(source: str, **options: Any) -> Proof:
    namespace = loaded(source)
    arguments = namespace.get("arguments", ((), {})) if isinstance(namespace["f"], type) else None
    return proof_of(namespace["f"], arguments, **options)


LITERAL = {
    'lambda row: same(row["a"]) or row.get("b", 0)': "ab",
    'lambda row, n=2: [word for word in row["a"] if word in row["b"]]': "ab",
    'lambda row: sorted(row["a"], key=lambda row: row)': "a",
    'lambda row: same(1).execute("insert into t values (?)", [row["a"]])': "a",
    'async def f(row): return await same(row["a"])': "a",
    'def f(row):\n try: yield row["a"]\n except KeyError: yield row["b"]\n finally: row["c"]': "abc",
    'operator.itemgetter("a", "b")': "ab",
    "lambda _: 1": "",
}
PROVEN = {
    "lambda row: row[A]": "a",
    "lambda row: first(row) + second(1, row)": "ab",
    "lambda row: second(row=row, _=[n for n in row[A]])": "ab",
    "lambda row: second(1 if row[A] else 2, row)": "ab",
    "lambda row: (pick(row), pick(row, A, other=B))": "abcd",
    'lambda row: row.get(A, row.get("b") or [])': "ab",
    'lambda row: "a" in row and B not in row': "ab",
    'lambda row, name="c": [row[name] for _ in first(row)]': "ac",
    "(lambda name, helper: lambda row: (row[name], helper(row)))(B, first)": "ab",
    'def f(row, n=3): return f(row, n - 1) if n else row["a"]': "a",
    "async def g(row): return row[A]\nasync def f(row): return await g(row)": "a",
    "def g(row): yield row[A]\ndef f(row): yield from g(row)": "a",
    "def logged(g): return functools.wraps(g)(lambda row: (row[B], g(row)))\nlogged(first)": "ab",
    "functools.partial(pick, name=A)": "ad",
    "functools.partial(second, 1)": "b",
    "options = argparse.Namespace(name=B)\nlambda row: row[options.name]": "b",
    "Base": "a",
    "Base().read": "a",
    "lambda row: (Base.static(row), Base.of_class(row))": "ac",
    "class f(Base): column = B": "b",
    "class f(Base):\n def read(self, row): return super().read(row), self.static(row), self.of_class(row)": "ac",
    "class f(Base):\n def __init__(self): super().__init__(); self.column = B; self.model = same(1)": "b",
    "Model": "a",
    "class f(Model):\n def load(self): self.model = same(1).eval()": "a",
    "Model(B)": "b",
    "model = Model(B)\nlambda row: model(row)": "b",
    'arguments = (), {"name": "c"}\nModel': "c",
    "arguments = (second,), {}\nclass f:\n def __init__(s, g): s.g = g\n def __call__(s, row): return s.g(0, row)": "b",
    "class f(Model):\n def __init__(self): super().__init__(B)": "b",
    "arguments = (B,), {}\n@dataclasses.dataclass\nclass f:\n name: str = A\n def __call__(s, row): return row[s.name]": "b",
    "@dataclasses.dataclass(frozen=True)\nclass C:\n name: str\n def __call__(s, row): return row[s.name]\nC(B)": "b",
}
UNPROVEN = [
    # The row is changed, kept, or used whole.
    "lambda row: same(row)",
    "lambda row: (row if A else {}, 1)",
    "lambda row: same(row if A else {})",
    "lambda row: same({} if A else row)",
    "lambda row: same(row or 1)",
    "lambda row: row.get",
    "lambda row: row.get.__self__",
    "lambda row: same(row.get)",
    "lambda row: row.get(A, row)",
    "lambda row: row.get(A, row.get)",
    "lambda row: row.get(*[A])",
    "lambda row: row in [A]",
    "lambda row: A in row == 1",
    "lambda row: first(*[row])",
    "lambda row: pick(row, row)",
    "lambda row: Model(row)",
    "lambda row: f'{row}'",
    "def g(row): row[A] = 1\nlambda row: g(row)",
    "def g(*rows): return rows\nlambda row: g(row)",
    "def g(row, /, **rest): return rest\nlambda row: g(1, row=row)",
    "def g(row): return locals()\nlambda row: g(row)",
    "def f(row): del row[A]",
    "def f(row): row[A] += 1",
    "def f(row): same.kept = row",
    "def f(row):\n class C: kept = row",
    "def f(row):\n with row: pass",
    "def logged(g): return functools.wraps(g)(lambda *rows: g(*rows))\nlogged(first)",
    "functools.lru_cache()(first)",
    # The name or the helper can change.
    "lambda row: row[row[A]]",
    "lambda row: [row[A] for A in 'xy']",
    "def f(row, name=A): name += 'x'; return row[name]",
    "def g():\n global A\n A = B\nlambda row: row[A]",
    "def g():\n global first\n first = same\nlambda row: (g(), first(row))",
    "def g(): globals()['A'] = B\nlambda row: (g(), row[A])",
    "names = globals()\nlambda row: (names.update(A=B), row[A])",
    "def make(name):\n def change():\n  nonlocal name\n  name = B\n return lambda row: row[name]\nmake(A)",
    "def g(): pick.__defaults__ = (B,)\nlambda row: (g(), pick(row))",
    "def f(row, name=A): f.__defaults__ = (B,); return row[name]",
    "p = functools.partial(pick, name=A)\nlambda row: (p.keywords.clear(), p(row))",
    "class f(Model):\n def change(self): self.name = B",
    "class f(Model):\n def change(self): self.__init__(B)",
    "class f(Model):\n def change(self): setattr(self, 'name', B)",
    "class f(Model):\n def change(self): self.__dict__.update(name=B)",
    "class f(Model):\n def change(self): argparse.ArgumentParser().parse_args([], self)",
    "class f(Model):\n def __init__(self): super().__init__(); self.name += B",
    "class f(Model):\n def __init__(self): self.name = A; super().__init__(*[B])",
    "class f(Model):\n def __init__(self): self.name = A; Model.__init__(self, B)",
    "class f(Model):\n def __init__(self): self.name = same(B)",
    "class f(Model):\n def __getattribute__(self, name): return B",
    "class f(Model):\n name = property(lambda self: B, lambda self, value: None)",
    "class f(Base):\n def __init__(self):\n  if same(0): self.column = B",
    "class f(Base):\n def __init__(self): self.read = same",
    "class f(Base):\n def change(self): Base.column = B",
    "class f(Base, dict): pass",
    "arguments = (B,), {}\n@dataclasses.dataclass(frozen=True)\nclass f(Base):\n column: str = A",
    "model = Model()\nchange = functools.partial(setattr, model)\nlambda row: (change('name', B), model(row))",
    "model = Model()\nlambda row: (argparse.ArgumentParser().parse_args([], model), model(row))",
    "models = [Model()]\nmodel = models[0]\nlambda row: (argparse.ArgumentParser().parse_args([], *models), model(row))",
    "def g(): exec('global A; A = B')\nlambda row: (g(), row[A])",
    # A library can see the row.
    'lambda row: same(1).sql("from row") or row["a"]',
]


@pytest.mark.parametrize("source", [*LITERAL, *PROVEN])
def test_the_fields_are_found(source: str) -> None:
    fields = {**LITERAL, **PROVEN}[source]
    assert proof(source) == (frozenset(fields), "", source in LITERAL)


@pytest.mark.parametrize("source", UNPROVEN)
def test_the_proof_gives_up(source: str) -> None:
    fields, obstacle, is_literal = proof(source)
    assert fields is None and obstacle and not is_literal
    assert "cannot be inspected" not in obstacle


def test_the_obstacle_names_the_call_and_its_line() -> None:
    line = PRELUDE.count("\n") + 2
    found = proof("def g(row):\n return json.dumps(row)\nlambda row: g(row)")
    assert found.obstacle == f"it passes the row to json.dumps (job.py, line {line})"


def test_each_proof_sees_the_present_values() -> None:
    namespace = loaded("lambda row: (row[A], first(row))")
    assert proof_of(namespace["f"]).fields == {"a"}
    namespace["A"] = "b"
    assert proof_of(namespace["f"]).fields == {"a", "b"}
    namespace["first"] = json.dumps
    assert proof_of(namespace["f"]).fields is None


def test_modules_are_followed_unless_another_function_changes_them(monkeypatch: pytest.MonkeyPatch) -> None:
    settings = ModuleType("settings")
    vars(settings).update(loaded("first"), __name__="settings", __file__="/scripts/settings.py")
    monkeypatch.setitem(sys.modules, "settings", settings)
    function = loaded("import settings\nlambda row: (row[settings.B], settings.first(row))")["f"]
    assert proof_of(function).fields == {"a", "b"}

    other = loaded("def f(row):\n import settings\n settings.B = A")["f"]
    assert proof_of(function, others=[other]).fields is None


@pytest.mark.parametrize(
    "source",
    [
        'lambda df: same(1).sql(same(2)) or df["a"]',
        'lambda df: same(1).execute(df["a"])',
        'lambda df: same(1).query("@df") or df["a"]',
        'lambda df: same("y ~ df.x") or df["a"]',
        'def text(): return "from df"\nlambda df: same(text()) or df["a"]',
        'QUERY = "from df"\nlambda df: same(QUERY) or df["a"]',
        'def run(): return same(1).sql(A)\nlambda df: run() or df["a"]',
        'def f(df):\n import duckdb as d\n return d.table(A), df["a"]',
        'run = type("Connection", (), {"__module__": "json"})\nrun.__name__ = "SQLContext"\nlambda df: run(df["a"])',
        'arguments = ("from df",), {}\nclass f(Model):\n def __call__(self, df): return same(self.name), df["a"]',
    ],
)
def test_a_batch_that_a_library_might_find_is_not_narrowed(source: str) -> None:
    found = proof(source, is_batch=True)
    assert found.fields is None and "cannot be inspected" not in found.obstacle


def test_calls_on_the_columns_of_a_batch_stay_proven() -> None:
    assert proof('lambda b: math.log(b["a"]) + b["b"]', is_batch=True) == ({"a", "b"}, "", True)
    assert proof('model = Model()\ndef f(b):\n "Scores b."\n return model(b["a"])', is_batch=True).fields == {"a"}


class Recording(dict):  # type: ignore[type-arg]
    """Notes the fields that are read. Any other use counts as the field "*"."""

    def __init__(self) -> None:
        super().__init__(a="b", b="", c="d", d="a")
        self.read: set[str] = set()

    def __getitem__(self, name: str) -> Any:
        self.read.add(name)
        return super().__getitem__(name)

    def get(self, name: str, default: Any = None) -> Any:
        self.read.add(name)
        return super().get(name, default)

    def __contains__(self, name: Any) -> bool:
        self.read.add(name)
        return super().__contains__(name)

    def __len__(self) -> int:
        self.read.add("*")
        return super().__len__()

    def __repr__(self) -> str:
        self.read.add("*")
        return "row"


NAMES = ['"a"', '"d"', "A", "B", "name", "Base.column"]
LEAVES = ["row[K]", "row.get(K)", "(K in row)", "first(row)", "pick(row, K)", "Base.static(row)", "K", "0"]
BRANCHES = [
    *("(E if E else E)", "(E or E)", "(E and E)", "[E, E]", "repr(E)", "row.get(K, E)", "second(E, R)", "second(row=R, _=E)"),
    *("[E for _ in 'xy' if E]", "any(E for _ in 'x')", "(lambda: E)()", "{K: E}", "(E == E != E)", "helper(R, K)", "R[K]", "(not E)"),
]
STATEMENTS = [
    *(
        "kept.append(E)",
        "x = E; kept.append(x)",
        "if E: kept.append(E)",
        "for _ in 'xy': kept.append(E)",
        "x, y = E, E; kept.extend([x, y])",
    ),
    *("try: kept.append(E); 1 / 0\n except ZeroDivisionError: kept.append(E)", "try: E\n finally: kept.append(E)"),
]
RISKS = {
    "K": ['row["c"]', "(A if row[B] else 'c')", "Base.column"],
    "E": ["row", "row.get", "change()", "(name := 'c')"],
    "R": ["(row if A else {})", "({} if not A else row)", "same(row)", "(row or {})"],
}


def expanded(template: str, chance: random.Random, depth: int) -> str:
    choices = {"K": NAMES, "R": ["row"], "E": BRANCHES + LEAVES if depth else LEAVES}
    parts = []
    for index, letter in enumerate(template):
        is_placeholder = letter in choices and not template[index - 1 : index].isalpha()
        if not is_placeholder:
            parts.append(letter)
        elif chance.random() < 0.04:
            parts.append(chance.choice(RISKS[letter]))
        else:
            parts.append(expanded(chance.choice(choices[letter]), chance, max(depth - 1, 0)))
    return "".join(parts)


def test_generated_functions_read_no_more_than_is_proven() -> None:
    proven = 0
    for seed in range(200):
        chance = random.Random(seed)
        body = "\n ".join(expanded(chance.choice(STATEMENTS), chance, 2) for _ in range(2))
        helper = expanded("E", chance, 1).replace("helper", "pick")
        change = "global A; A = 'c'" if "change" in body + helper else "pass"
        source = f"kept = []\ndef change(): {change}\ndef helper(row, name): return {helper}\ndef f(row, name='b'):\n {body}"
        try:
            namespace = loaded(source)
        except SyntaxError:
            # An assignment expression is not allowed everywhere.
            continue

        fields = proof_of(namespace["f"]).fields
        if fields is None:
            continue

        row = Recording()
        namespace["f"](row)
        # This shows a row, or its method, that was kept.
        repr(namespace["kept"])
        assert row.read <= fields, source
        proven += 1
    assert 60 < proven < 190
