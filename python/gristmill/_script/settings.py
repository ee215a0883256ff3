"""Interpreter-wide settings of the user's script that affect what its functions compute."""

from __future__ import annotations

import importlib
import os
import sys
import time
from types import ModuleType
from typing import Any, Callable, NamedTuple

LOCALE = ("LC_COLLATE", "LC_MONETARY", "LC_NUMERIC", "LC_TIME")
DECIMAL = ("prec", "rounding", "Emin", "Emax", "capitals", "clamp")
# Python's default limit on the digits of an integer that is converted to or from text.
DEFAULT_MAX_DIGITS = 4300


class Setting(NamedTuple):
    module: str
    get: Callable[[ModuleType], Any]
    set: Callable[[ModuleType, Any], object]
    default: Any


def decimal_context(context: Any) -> dict[str, Any]:
    traps = sorted(signal.__name__ for signal, is_set in context.traps.items() if is_set)
    attributes = {name: getattr(context, name) for name in DECIMAL}
    return {"traps": traps, **attributes}


def set_decimal(decimal: ModuleType, context: dict[str, Any]) -> None:
    traps = [getattr(decimal, name) for name in context["traps"]]
    arguments = {**context, "traps": traps}
    decimal.setcontext(decimal.Context(**arguments))


def pandas_options(pandas: ModuleType) -> dict[str, Any]:
    """The pandas options that differ from their defaults. pandas exposes the defaults only in a
    private table.
    """
    config = sys.modules.get("pandas._config.config")
    options = getattr(config, "_registered_options", {})
    changed = {}
    for name, option in options.items():
        value = getattr(config, "_global_config", {})
        for part in name.split("."):
            value = value[part]

        is_scalar = isinstance(value, (int, float, str, type(None)))
        if not is_scalar or name.startswith("display."):
            continue
        if value != option.defval:
            changed[name] = value
    return changed


def set_pandas_options(pandas: ModuleType, options: dict[str, Any]) -> None:
    for name, value in options.items():
        pandas.set_option(name, value)


def locale_categories(locale: ModuleType) -> dict[str, str]:
    values = {name: locale.setlocale(getattr(locale, name)) for name in LOCALE}
    return {name: value for name, value in values.items() if value != "C"}


def set_locale(locale: ModuleType, values: dict[str, str]) -> None:
    for name, value in values.items():
        locale.setlocale(getattr(locale, name), value)


def set_zone(_: ModuleType, zone: str) -> None:
    os.environ["TZ"] = zone
    time.tzset()


def max_digits(sys: ModuleType) -> Any:
    if hasattr(sys, "get_int_max_str_digits"):
        return sys.get_int_max_str_digits()
    return DEFAULT_MAX_DIGITS


def numpy_error_actions(numpy: ModuleType) -> dict[str, str]:
    actions = numpy.geterr()
    return {kind: action for kind, action in actions.items() if action not in ("call", "log")}


SETTINGS = {
    "the time zone": Setting("os", get=lambda os: os.environ.get("TZ"), set=set_zone, default=None),
    "the limit of digits": Setting(
        "sys",
        get=max_digits,
        set=lambda sys, digits: sys.set_int_max_str_digits(digits),
        default=DEFAULT_MAX_DIGITS,
    ),
    "the locale": Setting("locale", get=locale_categories, set=set_locale, default={}),
    "the context of decimal": Setting(
        "decimal",
        get=lambda decimal: decimal_context(decimal.getcontext()),
        set=set_decimal,
        default={
            "traps": ["DivisionByZero", "InvalidOperation", "Overflow"],
            "prec": 28,
            "rounding": "ROUND_HALF_EVEN",
            "Emin": -999999,
            "Emax": 999999,
            "capitals": 1,
            "clamp": 0,
        },
    ),
    "the field limit of csv": Setting(
        "csv",
        get=lambda csv: csv.field_size_limit(),
        set=lambda csv, limit: csv.field_size_limit(limit),
        default=131072,
    ),
    "the timeout of sockets": Setting(
        "socket",
        get=lambda socket: socket.getdefaulttimeout(),
        set=lambda socket, seconds: socket.setdefaulttimeout(seconds),
        default=None,
    ),
    "the level of logging": Setting(
        "logging",
        get=lambda logging: logging.root.level,
        set=lambda logging, level: logging.root.setLevel(level),
        default=30,  # logging.WARNING
    ),
    "the error handling of NumPy": Setting(
        "numpy",
        get=numpy_error_actions,
        set=lambda numpy, actions: numpy.seterr(**actions),
        default={"divide": "warn", "over": "warn", "under": "ignore", "invalid": "warn"},
    ),
    "the options of pandas": Setting(
        "pandas", get=pandas_options, set=set_pandas_options, default={}
    ),
}


def changed() -> dict[str, Any]:
    """The settings of this interpreter that differ from their defaults."""
    values = {
        name: setting.get(sys.modules[setting.module])
        for name, setting in SETTINGS.items()
        if is_imported(setting.module)
    }
    return {name: value for name, value in values.items() if value != SETTINGS[name].default}


def is_imported(name: str) -> bool:
    """Whether a module is fully imported. Another thread may still be importing it."""
    module = sys.modules.get(name)
    if module is None:
        return False

    is_initialising = getattr(module.__spec__, "_initializing", False)
    return not is_initialising


def apply(values: dict[str, Any]) -> None:
    """Applies settings that `changed` returned in another interpreter.

    Skips packages that are missing here.
    """
    for name, value in values.items():
        try:
            module = importlib.import_module(SETTINGS[name].module)
        except ModuleNotFoundError:
            continue
        SETTINGS[name].set(module, value)
