"""Keeps the result of each call in a checkpoint, so that a stop loses only the calls that were running.

The journal of a function is a database of SQLite, which all of its actors write. It is only a cache, so a damaged one is replaced.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import marshal
import os
import sqlite3
import zlib
from typing import Any

from gristmill._worker.warned import warn

# Seconds for which an actor waits while others write.
PATIENCE = 60


class Journal:
    def __init__(self, path: str) -> None:
        os.makedirs(os.path.dirname(path), exist_ok=True)
        folder = os.open(os.path.dirname(path), os.O_RDONLY)
        try:
            # SQLite does not wait for a lock while it changes to a write-ahead log.
            fcntl.flock(folder, fcntl.LOCK_EX)
            try:
                self.database = opened(path)
            except sqlite3.OperationalError:
                raise
            except sqlite3.DatabaseError:
                warn(f"{path} is damaged, so its calls are made again")
                remove(path)
                self.database = opened(path)
        finally:
            os.close(folder)
        self.path, self.is_damaged = path, False

    def key(self, position: str, name: str | None, record: bytes) -> bytes:
        return hashlib.blake2b(marshal.dumps((position, name, record), 2), digest_size=16).digest()

    def execute(self, statement: str, *values: Any) -> Any:
        try:
            return None if self.is_damaged else self.database.execute(statement, values).fetchone()
        except sqlite3.OperationalError:
            raise
        except sqlite3.DatabaseError:
            warn(f"{self.path} is damaged, so its calls are made again, and are not kept in this run")
            self.is_damaged = True
            return remove(self.path)

    def get(self, key: bytes) -> Any:
        row = self.execute("select outcome, checksum from calls where key = ?", key)
        return marshal.loads(row[0]) if row and type(row[0]) is bytes and zlib.crc32(key + row[0]) == row[1] else None

    def put(self, key: bytes, outcome: Any) -> None:
        data = marshal.dumps(outcome)
        self.execute("insert or replace into calls values (?, ?, ?)", key, data, zlib.crc32(key + data))

    def close(self) -> None:
        self.database.close()


def opened(path: str) -> sqlite3.Connection:
    database = sqlite3.connect(path, PATIENCE, isolation_level=None, check_same_thread=False)
    # With these, a commit survives the end of the process, and a power cut loses only the last ones (sqlite.org/pragma.html).
    database.execute("pragma journal_mode = wal")
    database.execute("pragma synchronous = normal")
    database.execute("create table if not exists calls (key blob primary key, outcome blob, checksum integer)")
    return database


def remove(path: str) -> None:
    for ending in ("", "-wal", "-shm"):
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path + ending)
