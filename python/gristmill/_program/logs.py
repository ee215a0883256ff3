"""Forwards `logging` records from an interpreter to the handlers of the program that started the
job.
"""

from __future__ import annotations

import json
import logging
import os
from typing import Any, Mapping

from gristmill._program import user_warnings
from gristmill._program.masking import truncated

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
    while logger.parent and all(
        type(handler) is logging.NullHandler for handler in logger.handlers
    ):
        logger = logger.parent
    return bool(logger.parent)


class Forwarder(logging.Handler):
    def __init__(self) -> None:
        super().__init__()
        self.sent = 0
        self.owner = os.getpid()

    def emit(self, record: logging.LogRecord) -> None:
        if os.getpid() != self.owner:
            # A forked child cannot send frames.
            return logging.StreamHandler().emit(record)

        self.sent += 1
        if self.sent == MAX_RECORDS + 1:
            user_warnings.warn(
                f"an interpreter has logged more than {MAX_RECORDS:,} records; the others are left out"
            )

        if self.sent > MAX_RECORDS:
            return

        try:
            self.format(record)
        except Exception:
            return self.handleError(record)

        fields = {
            name: value
            for name, value in vars(record).items()
            if name not in ("args", "exc_info", "msg", "message")
        }
        fields = {
            name: value
            if type(value) in (int, float, bool, type(None))
            else truncated(str(value), MAX_TEXT)
            for name, value in fields.items()
        }
        message = truncated(record.message, MAX_TEXT)
        data = json.dumps(
            {
                "log": {**fields, "msg": message},
                "n": self.sent,
                "is_handled": is_handled(record.name),
            }
        )
        user_warnings.unsent.append(
            f"{record.levelname}: {' '.join(message.split())}\n{data}".encode("utf-8", "replace")
        )


def forward(given: Mapping[str, int]) -> None:
    logging.root.handlers[:] = [
        *(one for one in logging.root.handlers if type(one) is not Forwarder),
        Forwarder(),
    ]
    for name, level in given.items():
        logging.getLogger(name).setLevel(level)


def issue(told: Mapping[str, Any]) -> None:
    record = logging.makeLogRecord(told["log"])
    logger = logging.getLogger(record.name)
    if logger.isEnabledFor(record.levelno) and (logging.root.handlers or not told["is_handled"]):
        (logging.root if told["is_handled"] else logger).handle(record)
