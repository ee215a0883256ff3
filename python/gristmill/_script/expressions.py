"""Runs bytecode on a stack of symbols, to list what a function does with its named values.

The summary depends only on the code, so it is cached. `scopes.py` gives the symbols their values.
An instruction that this file does not know counts as using everything on the stack.
"""

from __future__ import annotations

import dis
import functools
import sys
from itertools import zip_longest
from types import CodeType
from typing import Any, Iterator, NamedTuple, Sequence

from gristmill._script.bytecode import all_code


class Symbol(NamedTuple):
    """A value on the stack."""

    # "constant", "global", "variable", "attribute", "super", "null" or "unknown".
    kind: str
    # The constant itself, or the name.
    value: Any = None
    # The object that an attribute belongs to.
    owner: Any = None

    @property
    def root(self) -> Symbol:
        """The start of a chain of attributes."""
        symbol = self
        while symbol.owner is not None:
            symbol = symbol.owner
        return symbol


UNKNOWN = Symbol("unknown")
# The empty slot that the interpreter puts beside a callable.
NULL = Symbol("null")
SUPER = Symbol("super")


class Use(NamedTuple):
    # The kinds, with their operands:
    # - "read": a container and a key;
    # - "call": a callable and its arguments;
    # - "attribute": the attribute that is loaded;
    # - "store": an attribute and its new value;
    # - "assign": a variable;
    # - "compare" (by identity) and "other": any values.
    kind: str
    operands: tuple[Symbol, ...]
    line: int
    # The names of the last arguments of a call.
    keywords: tuple[str, ...] = ()
    # Whether no branch precedes the use.
    is_certain: bool = False
    # Whether an inner function has the use.
    is_nested: bool = False


class Summary(NamedTuple):
    """What a function and its inner functions do."""

    uses: tuple[Use, ...]
    # The variables that they assign or delete.
    assigned: frozenset[str]
    # The globals, attributes and modules that they name.
    names: frozenset[str]


Stack = Sequence[Symbol]

JUMPS = {*dis.hasjrel, *dis.hasjabs}
VARIABLE_OPCODES = {*dis.haslocal, *dis.hasfree}
IGNORED = {"EXTENDED_ARG", "NOP", "PRECALL", "MAKE_CELL", "RESUME", "NOT_TAKEN", "COPY_FREE_VARS"}
GOTOS = {"JUMP_FORWARD", "JUMP_ABSOLUTE", "JUMP_BACKWARD", "JUMP_BACKWARD_NO_INTERRUPT"}
EXITS = {"RETURN_VALUE", "RETURN_CONST", "RAISE_VARARGS", "RERAISE"}
CALLS = {"CALL", "CALL_KW", "CALL_METHOD", "CALL_FUNCTION", "CALL_FUNCTION_KW"}
# Prefixes of instructions that replace their operands with one result, or with none.
ONE_RESULT = (
    *("BINARY_", "UNARY_", "INPLACE_", "BUILD_", "FORMAT_", "CALL_INTRINSIC_", "CALL_FUNCTION_EX"),
    *("COMPARE_OP", "CONTAINS_OP", "IS_OP", "TO_BOOL", "CONVERT_VALUE", "LIST_TO_TUPLE"),
    *("MAKE_FUNCTION", "SET_FUNCTION_ATTRIBUTE", "GET_ITER", "LOAD_SMALL_INT", "LOAD_COMMON_"),
)
NO_RESULT = (
    *(
        "POP_TOP",
        "POP_ITER",
        "END_FOR",
        "POP_JUMP_",
        "STORE_GLOBAL",
        "STORE_SUBSCR",
        "JUMP_FORWARD",
    ),
    *("JUMP_ABSOLUTE", "JUMP_BACKWARD", "LIST_APPEND", "LIST_EXTEND", "SET_ADD", "SET_UPDATE"),
    *("MAP_ADD", "DICT_UPDATE", "DICT_MERGE"),
)
ONE_OPERAND = {
    "FOR_ITER",
    "JUMP_IF_TRUE_OR_POP",
    "JUMP_IF_FALSE_OR_POP",
    "UNPACK_SEQUENCE",
    "DUP_TOP",
}
# A later Python may give the instructions above other operands.
IS_KNOWN_PYTHON = sys.version_info < (3, 15)


@functools.lru_cache(maxsize=4096)
def summary_of(code: CodeType) -> Summary:
    variables = frozenset(code.co_varnames + code.co_cellvars + code.co_freevars)
    uses = tuple(uses_in(code, variables, is_nested=False))
    assigned = {symbol.value for use in uses if use.kind == "assign" for symbol in use.operands}
    names = {name for inner in all_code(code) for name in inner.co_names}
    return Summary(uses, frozenset(assigned), frozenset(names))


def uses_in(code: CodeType, variables: frozenset[str], is_nested: bool) -> Iterator[Use]:
    yield from Machine(code, variables, is_nested).run()
    for inner in code.co_consts:
        if isinstance(inner, CodeType):
            captured = variables.intersection(inner.co_freevars)
            yield from uses_in(inner, captured, is_nested=True)


class Machine:
    """Runs one code object. Only the top of the stack is tracked: all below it is unknown."""

    def __init__(self, code: CodeType, variables: frozenset[str], is_nested: bool) -> None:
        self.code = code
        # The variables of the outermost function that this code sees.
        self.variables = variables
        self.is_nested = is_nested
        self.stack: list[Symbol] = []
        # The stack at each target of a jump, by offset.
        self.targets: dict[int, Stack] = {}
        self.keywords: tuple[str, ...] = ()
        self.line = code.co_firstlineno
        self.is_certain = False
        self.uses: list[Use] = []

    def run(self) -> list[Use]:
        instructions = list(dis.get_instructions(self.code))
        # A jump backwards can change the stack of code that has already run.
        while True:
            before = dict(self.targets)
            self.run_once(instructions)
            if self.targets == before:
                return self.uses

    def run_once(self, instructions: list[dis.Instruction]) -> None:
        lines = dict(dis.findlinestarts(self.code))
        has_handlers = bool(getattr(self.code, "co_exceptiontable", b""))
        self.is_certain = not (self.is_nested or has_handlers)
        self.uses = []
        self.stack = []
        falls_through = True
        for op in instructions:
            self.line = lines.get(op.offset) or self.line
            if op.offset in self.targets:
                if falls_through:
                    self.join(op.offset)
                self.stack = list(self.targets[op.offset])

            if op.opcode in JUMPS:
                self.jump(op)
            elif op.opname not in IGNORED:
                self.step(op)

            falls_through = op.opname not in GOTOS and op.opname not in EXITS
            if not falls_through:
                self.stack = []

    def jump(self, op: dis.Instruction) -> None:
        self.is_certain = False
        before = list(self.stack)
        self.consume(op, jumps=True)
        self.join(op.argval)

        self.stack = before
        self.consume(op)

    def join(self, target: int) -> None:
        """Keeps the symbols on which all paths to the target agree."""
        earlier = self.targets.get(target, self.stack)
        joined = []
        for old, new in zip_longest(reversed(earlier), reversed(self.stack), fillvalue=UNKNOWN):
            if old == new:
                joined.append(old)
            else:
                # The last pass finds `old` unknown already, so each path records its own symbol.
                self.record("other", new)
                joined.append(UNKNOWN)

        while joined and joined[-1] == UNKNOWN:
            joined.pop()
        self.targets[target] = joined[::-1]

    def step(self, op: dis.Instruction) -> None:
        name = op.opname
        if op.opcode in VARIABLE_OPCODES:
            self.access_variables(op)
        elif name == "LOAD_CONST":
            self.stack.append(Symbol("constant", op.argval))
        elif name == "PUSH_NULL":
            self.stack.append(NULL)
        elif name == "LOAD_GLOBAL":
            self.push(Symbol("global", op.argval), has_null=effect_of(op) == 2)
        elif name in ("LOAD_ATTR", "LOAD_METHOD"):
            attribute = Symbol("attribute", op.argval, *self.pop(1))
            self.record("attribute", attribute)
            self.push(attribute, has_null=effect_of(op) == 1)
        elif name == "LOAD_SUPER_ATTR":
            self.load_from_super(op)
        elif name == "STORE_ATTR":
            value, owner = self.pop(2)
            self.record("store", Symbol("attribute", op.argval, owner), value)
        elif name == "DELETE_ATTR":
            self.record("store", Symbol("attribute", op.argval, *self.pop(1)), UNKNOWN)
        elif name == "KW_NAMES":
            self.keywords = self.code.co_consts[op.arg or 0]
        elif name in CALLS:
            self.call(op)
        elif name == "BINARY_SUBSCR" or (name == "BINARY_OP" and op.argrepr == "[]"):
            self.record("read", *self.pop(2))
            self.stack.append(UNKNOWN)
        elif name == "CONTAINS_OP" or (name == "COMPARE_OP" and op.argval in ("in", "not in")):
            key, container = self.pop(2)
            self.record("read", container, key)
            self.stack.append(UNKNOWN)
        elif name == "IS_OP":
            self.record("compare", *self.pop(2))
            self.stack.append(UNKNOWN)
        else:
            self.consume(op)

    def access_variables(self, op: dis.Instruction) -> None:
        # From Python 3.13 on, one instruction may do two things, as `STORE_FAST_LOAD_FAST` does.
        names = op.argval if type(op.argval) is tuple else (op.argval,)
        actions = [word for word in op.opname.split("_") if word in ("LOAD", "STORE", "DELETE")]
        cells = self.code.co_cellvars + self.code.co_freevars
        for action, name in zip_longest(actions, names):
            variable = Symbol("variable", name) if name in self.variables else UNKNOWN
            if action == "STORE":
                self.record("other", *self.pop(1))
                self.record("assign", variable)
            elif action == "DELETE":
                self.record("assign", variable)
            elif op.opname == "LOAD_DEREF":
                self.stack.append(variable)
            elif op.opname == "LOAD_FAST_AND_CLEAR":
                self.record("assign", variable)
                self.stack.append(UNKNOWN)
            elif op.opname.startswith(("LOAD_FAST", "STORE_FAST", "LOAD_CLOSURE")):
                # Such a load of a cell only builds a closure.
                self.stack.append(UNKNOWN if name in cells else variable)
            else:
                self.record("other", variable, *self.pop(len(self.stack)))

    def load_from_super(self, op: dis.Instruction) -> None:
        operands = self.pop(3)
        has_arguments = (op.arg or 0) & 2
        if has_arguments:
            self.record("other", *operands)

        attribute = Symbol("attribute", op.argval, UNKNOWN if has_arguments else SUPER)
        self.record("attribute", attribute)
        self.push(attribute, has_null=effect_of(op) == -1)

    def call(self, op: dis.Instruction) -> None:
        if op.opname.endswith("_KW"):
            (names,) = self.pop(1)
            self.keywords = names.value

        count = op.arg or 0
        arguments = self.pop(count)
        slots = self.pop(1 if op.opname.startswith("CALL_FUNCTION") else 2)
        callables = [slot for slot in slots if slot != NULL]
        if len(callables) == 1 and self.keywords is not None:
            self.record("call", *callables, *arguments, keywords=self.keywords)
        else:
            self.record("other", *slots, *arguments)

        is_super = callables == [Symbol("global", "super")] and not arguments
        self.stack.append(SUPER if is_super else UNKNOWN)
        self.keywords = ()

    def consume(self, op: dis.Instruction, jumps: bool = False) -> None:
        """Runs an instruction whose results are unknown."""
        effect = effect_of(op, jumps)
        count = operand_count(op, effect)
        if count is None:
            self.record("other", *self.pop(len(self.stack)))
        else:
            self.record("other", *self.pop(count))
            self.stack.extend([UNKNOWN] * (count + effect))

    def push(self, symbol: Symbol, has_null: bool) -> None:
        if has_null:
            self.stack.append(NULL)
        self.stack.append(symbol)

    def pop(self, count: int) -> list[Symbol]:
        popped = [self.stack.pop() if self.stack else UNKNOWN for _ in range(count)]
        return popped[::-1]

    def record(self, kind: str, *operands: Symbol, keywords: tuple[str, ...] = ()) -> None:
        if any(operand != UNKNOWN for operand in operands):
            use = Use(kind, operands, self.line, keywords, self.is_certain, self.is_nested)
            self.uses.append(use)


def effect_of(op: dis.Instruction, jumps: bool = False) -> int:
    return dis.stack_effect(op.opcode, op.arg, jump=jumps)


def operand_count(op: dis.Instruction, effect: int) -> int | None:
    """How many values from the top of the stack an instruction uses, or None if that is unknown."""
    if not IS_KNOWN_PYTHON:
        return None
    if op.opname.startswith(ONE_RESULT):
        return 1 - effect
    if op.opname.startswith(NO_RESULT):
        return -effect
    if op.opname in ONE_OPERAND:
        return 1
    if op.opname in ("COPY", "SWAP"):
        return op.arg
    return None
