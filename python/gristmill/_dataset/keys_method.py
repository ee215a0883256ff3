"""Lets a Dataset have a method `keys` without being mistaken for a mapping.

`dict(pairs)` and `update(pairs)` treat their argument as a mapping if it has an attribute `keys`,
and otherwise as pairs. Their lookup happens while the calling frame executes a call instruction,
whereas `pairs.keys()` executes an attribute load. So the descriptor inspects the caller's current
instruction, and returns the method only for an attribute load.
"""

from __future__ import annotations

import dis
import sys
from types import FrameType
from typing import Any, Callable, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])
# An instruction is an opcode and its argument.
INSTRUCTION_BYTES = 2


def loads_attribute(frame: FrameType) -> bool:
    # Before Python 3.10, `f_lasti` may point to an EXTENDED_ARG prefix instead of the instruction
    # itself.
    opcodes = frame.f_code.co_code[frame.f_lasti :: INSTRUCTION_BYTES]
    instructions = (dis.opname[opcode] for opcode in opcodes)
    instruction = next(name for name in instructions if name != "EXTENDED_ARG")
    return instruction in ("LOAD_ATTR", "LOAD_METHOD", "LOAD_SUPER_ATTR")


class Keys:
    def __init__(self, method: Any) -> None:
        self.method = method

    def __get__(self, instance: object, owner: type) -> Any:
        if instance is None:
            return self.method.__get__(instance, owner)

        caller = sys._getframe(1)
        if not loads_attribute(caller):
            raise AttributeError(
                "getattr does not find `keys`, so that dict() takes a Dataset for pairs; "
                "write `.keys`"
            )
        return self.method.__get__(instance, owner)


def hidden_from_dict(method: F) -> F:
    return cast(F, Keys(method))
