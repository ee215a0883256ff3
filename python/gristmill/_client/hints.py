"""Names our spelling in the error for another tool's name or keyword, or for a typo.

These are hints, not aliases: the attribute stays missing, and the keyword stays refused.
"""

from __future__ import annotations

import difflib
import inspect
from typing import Any, Callable, Iterable, Mapping

from gristmill._client import spellings

# How similar a name must be to count as a typo, from 0 to 1.
MIN_SIMILARITY = 0.8


def simplified(name: str) -> str:
    return name.replace("_", "").lower()


def listed_advice(name: str, hints: Mapping[str, str]) -> str | None:
    wanted = simplified(name)
    for names, advice in hints.items():
        if wanted in map(simplified, names.split()):
            return advice
    return None


def closest_name(name: str, known: Iterable[str]) -> str | None:
    """Advice that names the most similar of the `known` names, if any is similar enough."""
    ours = {simplified(candidate): candidate for candidate in known}
    wanted = simplified(name)
    if wanted in ours:
        return f"use {ours[wanted]}"

    similar = difflib.get_close_matches(wanted, ours, n=1, cutoff=MIN_SIMILARITY)
    if similar:
        return f"did you mean {ours[similar[0]]!r}?"
    return None


def missing_attribute(
    owner: str, name: str, known: Iterable[str], hints: Mapping[str, str]
) -> AttributeError:
    """`owner` is the subject of the message, as in "module 'gristmill'"."""
    message = f"{owner} has no attribute {name!r}"
    # Libraries probe for many private names.
    if name.startswith("_"):
        return AttributeError(message)

    public = [candidate for candidate in known if not candidate.startswith("_")]
    advice = listed_advice(name, hints) or closest_name(name, public)
    if not advice:
        return AttributeError(message)

    error = AttributeError(f"{message}; {advice}")
    # Python appends a guess of its own, unless the error has a name and no object.
    error.name = name
    return error


def attribute_of(instance: object, name: str, hints: Mapping[str, str]) -> Any:
    """The body of a `__getattr__` that only gives hints."""
    class_ = type(instance)
    if hasattr(class_, name):
        # A property has raised an AttributeError, which Python has dropped. Get that error again.
        return object.__getattribute__(instance, name)
    raise missing_attribute(f"{class_.__name__!r} object", name, dir(instance), hints)


def keyword_advice(keyword: str, parameters: Iterable[str]) -> str | None:
    for parameter, hints in spellings.KEYWORDS.items():
        advice = listed_advice(keyword, hints)
        if advice and parameter in parameters:
            return advice
    return closest_name(keyword, parameters)


def add_keyword_hint(
    error: TypeError, function: Callable[..., Any], keywords: Iterable[str]
) -> None:
    """Rewrites the error of a call, if there is a hint for one of its arguments."""
    name = function.__name__
    if name in spellings.POSITIONAL and f"{name}() takes 1 positional argument" in str(error):
        error.args = (f"{name} takes only keywords; {spellings.POSITIONAL[name]}",)
        return

    parameters = dict(inspect.signature(function).parameters)
    parameters.pop("self", None)
    takes_any_keyword = any(
        parameter.kind is parameter.VAR_KEYWORD for parameter in parameters.values()
    )
    if takes_any_keyword:
        return

    for keyword in keywords:
        if keyword in parameters:
            continue
        advice = keyword_advice(keyword, parameters)
        if advice:
            error.args = (f"{name} has no option {keyword!r}; {advice}",)
            return
