"""Proves which fields of its argument a function reads, like Tuplex (Spiegelberg et al., SIGMOD
2021).

The proof holds if each use of the argument is `row[name]`, `row.get(name)` or `name in row` with a
constant name, or passes it to a function of the user for which the same holds. Such a function
cannot change or keep the row itself, nor notice that other fields are absent.

`expressions.py` lists the uses, `scopes.py` finds the values of names, and `reach.py` finds the
code that might rebind them.
"""

from __future__ import annotations

import functools
import operator
import os
import re
from types import FunctionType
from typing import Any, Iterable, Mapping, NamedTuple, Sequence

from gristmill._script.expressions import SUPER, Symbol, Use, summary_of
from gristmill._script.literals import literal_fields
from gristmill._script.reach import Reach
from gristmill._script.references import is_user_function
from gristmill._script.scopes import OPAQUE, Lookups, Scope, is_plain

FRAME_ACCESS = {"_getframe", "currentframe", "f_locals"}
# Code that uses one of these names can access a variable dynamically, so the analysis gives up.
REFLECTION = {
    *("locals", "vars", "eval", "exec", "query", "breakpoint", "set_trace"),
    *FRAME_ACCESS,
}
# Libraries and functions that look up the names of a query or a formula in their callers' frames.
EVALUATORS = {
    *("duckdb", "pandasql", "patsy", "formulaic", "statsmodels", "numexpr"),
    *("sql", "execute", "executemany", "execute_global", "SQLContext", "sqldf", "from_query"),
    *("dmatrix", "dmatrices", "from_formula", "model_matrix"),
}
# Bounds the time of a proof.
MAX_CALLS = 200
# Stands for the argument.
ROW = object()


class Proof(NamedTuple):
    # None if the function may use its argument in any other way than to read these fields.
    fields: frozenset[str] | None
    # Why the proof failed, as a phrase for `explain()`. Empty if it holds.
    obstacle: str
    # Whether `literals.py` finds the same fields. Such a proof depends on no variable.
    is_literal: bool


class Obstacle(Exception):
    """Ends a proof."""


def proof_of(
    function: object,
    arguments: tuple[Sequence[Any], Mapping[str, Any]] | None = None,
    *,
    is_batch: bool = False,
    others: Iterable[object] = (),
    has_key: bool = False,
) -> Proof:
    """Proves which fields a function reads.

    With `arguments`, the function is a class that is built from them, and its instance is called.
    With `is_batch`, the argument is a frame, a RecordBatch or a dict of arrays.
    `others` are the job's other functions, which might rebind a name that this one uses.
    With `has_key`, the row is its second argument.
    """
    if type(function) is operator.itemgetter and not has_key:
        return proof_of_itemgetter(function)

    prover = Prover([function, arguments, *others], is_batch)
    try:
        fields = prover.prove(function, arguments, [OPAQUE, ROW] if has_key else [ROW])
    except Obstacle as obstacle:
        return Proof(None, str(obstacle), False)
    except Exception as error:
        # A proof only saves time, so an odd object among the user's values must not fail the job.
        return Proof(None, f"its values cannot be inspected ({type(error).__name__})", False)

    is_literal = type(function) is FunctionType and literal_fields(function.__code__) == fields
    return Proof(fields, "", is_literal)


def fields_read(function: object, *, is_batch: bool = False) -> set[str] | None:
    """The names of the fields that a function reads.

    None if it may use its argument in any other way.
    """
    fields = proof_of(function, is_batch=is_batch).fields
    return None if fields is None else set(fields)


def proof_of_itemgetter(getter: Any) -> Proof:
    # An `itemgetter` reveals its keys only to pickle.
    _, keys = getter.__reduce__()
    if all(type(key) is str for key in keys):
        return Proof(frozenset(keys), "", True)
    return Proof(None, "it reads an item whose key is not a string", False)


class Prover:
    def __init__(self, roots: list[object], is_batch: bool) -> None:
        self.roots = roots
        self.is_batch = is_batch
        self.noun = "batch" if is_batch else "row"
        self.lookups = Lookups()
        self.fields: set[str] = set()
        # The calls that receive the row. The list grows while it is checked.
        self.scopes: list[Scope] = []
        # The variables that hold the row in those calls.
        self.variables: set[str] = set()

    @functools.cached_property
    def reach(self) -> Reach:
        return Reach(self.roots)

    def prove(self, function: Any, arguments: Any, given: list[object]) -> frozenset[str]:
        """`arguments` are those of a class, and `given` those of the call."""
        if arguments is not None and isinstance(function, type):
            if not is_plain(function):
                raise Obstacle("its class has a base from a library, or computes its attributes")
            function = self.lookups.instance_of(function, *arguments)

        first = self.lookups.scope_of(function, given, {})
        if first is None:
            raise Obstacle("it is not a plain Python function")

        self.scopes.append(first)
        for scope in self.scopes:
            self.check_call(scope)

        self.check_evaluators()
        if self.lookups.names or self.lookups.namespaces:
            self.check_constants()
        return frozenset(self.fields)

    def check_call(self, scope: Scope) -> None:
        code = scope.function.__code__
        summary = summary_of(code)
        if any(value is ROW for value in scope.surplus):
            raise obstacle_at(scope, f"it takes the {self.noun} among *args or **kwargs")

        reflection = REFLECTION & summary.names
        if reflection:
            raise obstacle_at(scope, f"it uses {min(reflection)}, which can see its variables")

        names = [name for name, value in scope.parameters.items() if value is ROW]
        self.variables.update(names)
        rows = [Symbol("variable", name) for name in names]
        for use in summary.uses:
            self.check_use(use, rows, scope)

    def check_use(self, use: Use, rows: list[Symbol], scope: Scope) -> None:
        first, *rest = use.operands
        if use.kind == "attribute" and first.owner in rows and first.value == "get":
            # The use that consumes the method decides.
            return

        is_get = use.kind == "call" and first.owner in rows and bool(rest) and not use.keywords
        if is_get or (use.kind == "read" and first in rows):
            self.read(rest[0], scope, use.line)
            remaining = rest
        else:
            remaining = list(use.operands)

        for symbol in remaining:
            if symbol.kind == "attribute" and symbol.root in rows:
                phrase = f"it uses the {self.noun}'s attribute {symbol.value}"
                raise obstacle_at(scope, phrase, use.line)
        if not any(symbol in rows for symbol in remaining):
            return

        if use.kind == "call" and not is_get:
            self.follow(use, scope)
        elif use.kind == "assign":
            raise obstacle_at(scope, f"it assigns to the variable {first.value}", use.line)
        else:
            raise obstacle_at(scope, f"it uses or changes the whole {self.noun}", use.line)

    def read(self, key: Symbol, scope: Scope, line: int) -> None:
        name = self.lookups.value_of(key, scope)
        if type(name) is not str:
            raise obstacle_at(scope, "it reads a field whose name is not a constant string", line)
        self.fields.add(name)

    def follow(self, use: Use, scope: Scope) -> None:
        callee = self.lookups.call_in(scope, use.operands, use.keywords)
        if callee is None or not is_user_function(callee.function):
            phrase = f"it passes the {self.noun} to {spelling_of(use.operands[0])}"
            raise obstacle_at(scope, phrase, use.line)

        if any(is_same_call(callee, earlier) for earlier in self.scopes):
            return
        if len(self.scopes) >= MAX_CALLS:
            raise obstacle_at(scope, f"it passes the {self.noun} to too many functions", use.line)
        self.scopes.append(callee)

    def check_evaluators(self) -> None:
        """Gives up if a library might find the argument on the stack.

        That takes an evaluator, and a text that names the variable. For a batch, either suffices
        anywhere within reach: the text may be computed, and the evaluator may be unknown to us.
        Evaluators have little use for a row, so there it takes both.
        """
        if self.is_batch:
            if not self.reach.is_complete:
                raise Obstacle("it refers to more code or data than can be searched for queries")
            evaluators = (EVALUATORS | FRAME_ACCESS) & self.reach.names
            if evaluators:
                raise Obstacle(f"it uses {min(evaluators)}, which might find the batch by its name")
        else:
            summaries = [summary_of(scope.function.__code__) for scope in self.scopes]
            if not any(EVALUATORS & summary.names for summary in summaries):
                return

        texts = self.reach.texts - self.fields
        for variable in sorted(self.variables):
            word = re.compile(rf"\b{re.escape(variable)}\b")
            if any(variable in text and word.search(text) for text in texts):
                raise Obstacle(
                    f"a text names its variable {variable}, as a query or a formula does"
                )

    def check_constants(self) -> None:
        if not is_user_function(self.scopes[0].function):
            raise Obstacle("it belongs to a library, and depends on that library's variables")

        name = self.lookups.changeable_name(self.reach)
        if name is not None:
            raise Obstacle(f"it depends on {name}, which might change while the job runs")


def is_same_call(call: Scope, other: Scope) -> bool:
    if call.function is not other.function or call.parameters.keys() != other.parameters.keys():
        return False
    if any(value is ROW for value in call.surplus):
        return False
    return all(value is other.parameters[name] for name, value in call.parameters.items())


def obstacle_at(scope: Scope, phrase: str, line: int | None = None) -> Obstacle:
    code = scope.function.__code__
    file = os.path.basename(code.co_filename)
    return Obstacle(f"{phrase} ({file}, line {line or code.co_firstlineno})")


def spelling_of(symbol: Symbol) -> str:
    if symbol.kind in ("global", "variable"):
        return str(symbol.value)
    if symbol.kind != "attribute":
        return "super()" if symbol == SUPER else "a function that it computes"
    if symbol.owner.kind in ("unknown", "constant"):
        return f"the method {symbol.value}"
    return f"{spelling_of(symbol.owner)}.{symbol.value}"
