"""Forwards `logging` records from an interpreter to the handlers of the program that started the
job.
"""

from __future__ import annotations

import json
import logging
import os
from typing import Any, Mapping

from gristmill._script import user_warnings
from gristmill._script.masking import truncated

# Maximum records that an interpreter sends per job, and maximum characters of each.
MAX_RECORDS = 10_000
MAX_TEXT = 16_000


def levels() -> dict[str, int]:
    """The levels of this process's loggers, to be passed to `forward` in a job's interpreter."""
    loggers = list(logging.root.manager.loggerDict.items())
    return {
        name: logger.level
        for name, logger in loggers
        if isinstance(logger, logging.Logger) and logger.level
    }


def is_handled(name: str) -> bool:
    """Whether this logger, or an ancestor other than the root, has a handler.

    Such a handler has already handled the record in the job's interpreter, so the caller's copy of
    it must not handle it again.
    """
    logger = logging.getLogger(name)
    while logger.parent:
        if any(type(handler) is not logging.NullHandler for handler in logger.handlers):
            return True
        logger = logger.parent
    return False


class Forwarder(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.sent = 0
        self.owner_pid = os.getpid()

    def emit(self, record: logging.LogRecord) -> None:
        if os.getpid() != self.owner_pid:
            # A forked child cannot send frames.
            return logging.StreamHandler().emit(record)

        self.sent += 1
        if self.sent == MAX_RECORDS + 1:
            user_warnings.warn(
                f"an interpreter logged more than {MAX_RECORDS:,} records; the others are left out"
            )

        if self.sent > MAX_RECORDS:
            return

        try:
            self.format(record)
        except Exception:
            return self.handleError(record)

        attributes = {
            name: value
            for name, value in vars(record).items()
            if name not in ("args", "exc_info", "msg", "message")
        }
        fields = {}
        for name, value in attributes.items():
            if type(value) in (int, float, bool, type(None)):
                fields[name] = value
            else:
                fields[name] = truncated(str(value), MAX_TEXT)

        message = truncated(record.message, MAX_TEXT)
        data = json.dumps(
            {
                "log": {**fields, "msg": message},
                "n": self.sent,
                "is_handled": is_handled(record.name),
            }
        )
        one_line = " ".join(message.split())
        line = f"{record.levelname}: {one_line}"
        user_warnings.unsent.append(f"{line}\n{data}".encode("utf-8", "replace"))


def forward(logger_levels: Mapping[str, int]) -> None:
    others = [handler for handler in logging.root.handlers if type(handler) is not Forwarder]
    logging.root.handlers[:] = [*others, Forwarder()]
    for name, level in logger_levels.items():
        logging.getLogger(name).setLevel(level)


def issue(entry: Mapping[str, Any]) -> None:
    record = logging.makeLogRecord(entry["log"])
    logger = logging.getLogger(record.name)
    if not logger.isEnabledFor(record.levelno):
        return

    if not entry["is_handled"]:
        logger.handle(record)
    elif logging.root.handlers:
        logging.root.handle(record)
