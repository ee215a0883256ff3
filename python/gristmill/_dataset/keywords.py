"""Gives a method that takes `**options` a keyword parameter for each option.

Type checkers read the options from `Unpack`. `help`, `inspect` and the completion of Jupyter read
the signature.
"""

from __future__ import annotations

import inspect
from inspect import Parameter
from typing import Any, Callable, Mapping, TypeVar

F = TypeVar("F", bound=Callable[..., Any])


class Keywords:
    """A decorator for the methods that share some options."""

    def __init__(self, options: type, defaults: Mapping[str, object]) -> None:
        """`options` is a TypedDict. An option that `defaults` leaves out has the default None."""
        self.options = options
        self.defaults = defaults
        self.names = list(options.__annotations__)

    def without(self, *names: str) -> Keywords:
        fewer = Keywords(self.options, self.defaults)
        fewer.names = [name for name in self.names if name not in names]
        return fewer

    def parameter(self, name: str) -> Parameter:
        annotation = self.options.__annotations__[name]
        text = getattr(annotation, "__forward_arg__", annotation)
        default = self.defaults.get(name)
        return Parameter(name, Parameter.KEYWORD_ONLY, default=default, annotation=text)

    def __call__(self, method: F) -> F:
        signature = inspect.signature(method)
        *parameters, _options = signature.parameters.values()
        parameters += map(self.parameter, self.names)
        vars(method)["__signature__"] = signature.replace(parameters=parameters)
        return method
