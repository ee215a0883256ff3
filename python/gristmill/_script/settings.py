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


class Setting(NamedTuple):
    module: str
    get: Callable[[ModuleType], Any]
    set: Callable[[ModuleType, Any], object]
    default: Any


def decimal_context(context: Any) -> dict[str, Any]:
    traps = sorted(signal.__name__ for signal, is_set in context.traps.items() if is_set)
    return {"traps": traps, **{name: getattr(context, name) for name in DECIMAL}}


def set_decimal(decimal: ModuleType, context: dict[str, Any]) -> None:
    traps = [getattr(decimal, name) for name in context["traps"]]
    arguments = {**context, "traps": traps}
    decimal.setcontext(decimal.Context(**arguments))


def pandas_options(pandas: ModuleType) -> dict[str, Any]:
    """The pandas options that differ from their defaults. pandas exposes the defaults only in a
    private table.
    """
    config = sys.modules.get("pandas._config.config")
    changed = {}
    for name, option in getattr(config, "_registered_options", {}).items():
        value = getattr(config, "_global_config", {})
        for part in name.split("."):
            value = value[part]
        is_scalar = isinstance(value, (int, float, str, type(None)))
        if is_scalar and value != option.defval and not name.startswith("display."):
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


SETTINGS = {
    "the time zone": Setting("os", lambda os: os.environ.get("TZ"), set_zone, None),
    "the limit of digits": Setting(
        "sys",
        lambda sys: getattr(sys, "get_int_max_str_digits", lambda: 4300)(),
        lambda sys, n: sys.set_int_max_str_digits(n),
        4300,
    ),
    "the locale": Setting("locale", locale_categories, set_locale, {}),
    "the context of decimal": Setting(
        "decimal",
        lambda decimal: decimal_context(decimal.getcontext()),
        set_decimal,
        {
            "traps": ["DivisionByZero", "InvalidOperation", "Overflow"],
            **dict(zip(DECIMAL, (28, "ROUND_HALF_EVEN", -999999, 999999, 1, 0))),
        },
    ),
    "the field limit of csv": Setting(
        "csv", lambda csv: csv.field_size_limit(), lambda csv, n: csv.field_size_limit(n), 131072
    ),
    "the timeout of sockets": Setting(
        "socket",
        lambda socket: socket.getdefaulttimeout(),
        lambda socket, s: socket.setdefaulttimeout(s),
        None,
    ),
    "the level of logging": Setting(
        "logging",
        lambda logging: logging.root.level,
        lambda logging, n: logging.root.setLevel(n),
        30,
    ),
    "the error handling of NumPy": Setting(
        "numpy",
        lambda numpy: {
            kind: action for kind, action in numpy.geterr().items() if action not in ("call", "log")
        },
        lambda numpy, actions: numpy.seterr(**actions),
        {"divide": "warn", "over": "warn", "under": "ignore", "invalid": "warn"},
    ),
    "the options of pandas": Setting("pandas", pandas_options, set_pandas_options, {}),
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
    return module is not None and not getattr(module.__spec__, "_initializing", False)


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
