"""The file objects of `open_files`.

The program reads their bytes on request (`engine/src/runner/open_files.rs`).
"""

from __future__ import annotations

import errno
import io
import os
import struct
from typing import Any, Callable, Iterator, NoReturn

from gristmill._operators.base import Each
from gristmill._script.failures import BoundToTask
from gristmill._task.frames import Up
from gristmill._task.writer import Records

# Marker byte of a record that holds its file's content inline.
INLINE_MARKER = 0
MARKER_BYTES = 1
SIZE_BYTES = 8
# Buffer size in bytes. A smaller read still fetches this much.
BUFFER_BYTES = 512 << 10
# A function that reads bytes, given an offset and a length. It may return fewer bytes than
# requested.
ReadAt = Callable[[int, int], bytes]


class Ranges(io.RawIOBase):
    mode = "rb"

    def __init__(self, name: str, size: int, read_at: ReadAt, offset: int = 0) -> None:
        self.name = name
        self.size = size
        self.read_at = read_at
        self.offset = offset

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        # Indexed by `SEEK_SET`, `SEEK_CUR` and `SEEK_END`.
        origins = (0, self.offset, self.size)
        offset = offset + origins[whence]
        if offset < 0:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))

        self.offset = offset
        return offset

    def read(self, size: int | None = -1) -> bytes:
        if size is None or size < 0:
            return self.readall()
        if self.offset >= self.size:
            return b""

        data = self.read_at(self.offset, size)
        self.offset += len(data)
        return data

    def readinto(self, buffer: Any) -> int:
        data = self.read(len(buffer))
        buffer[: len(data)] = data
        return len(data)

    def readall(self) -> bytes:
        chunks = []
        while chunk := self.read(self.size):
            chunks.append(chunk)
        return b"".join(chunks)


class OpenFile(io.BufferedReader):
    def __init__(self, ranges: Ranges) -> None:
        # Add a byte, because the buffer must not be empty even if the file is.
        buffer_size = min(ranges.size + 1, BUFFER_BYTES)
        super().__init__(ranges, buffer_size)
        self._ranges = ranges

    def __repr__(self) -> str:
        return f"<open file {self._ranges.name!r}>"

    def __reduce_ex__(self, _: object) -> NoReturn:
        raise BoundToTask(
            f"{self!r} cannot leave its task; "
            "read it first, with a plain function of map or flat_map"
        )

    def __deepcopy__(self, _: object) -> OpenFile:
        ranges = self._ranges
        offset = 0 if self.closed else self.tell()
        return OpenFile(Ranges(ranges.name, ranges.size, ranges.read_at, offset))


class OpenFiles(Each):
    # Set `resizes` to end the stage here. The record only identifies the file, so helpers and the
    # journal must not treat it as the file's content.
    needs_file = True
    resizes = True
    label = "open"

    def begin(self) -> None:
        self.files = 0
        self.has_ended = False
        self.task.cleanups.callback(self.mark_ended)

    def mark_ended(self) -> None:
        self.has_ended = True

    def apply(self, records: Records) -> Iterator[OpenFile]:
        for content in records:
            number = self.files
            self.files += 1
            yield OpenFile(self.ranges_of(content, number))

    def ranges_of(self, content: bytes, number: int) -> Ranges:
        name = self.task.scope.file or ""
        streams = self.task.streams
        # The marker byte is followed by the file's content, or else by its size.
        is_inline = content[0] == INLINE_MARKER

        def read_at(offset: int, length: int) -> bytes:
            # Refuse reads after the task has ended, because later tasks reuse the same file
            # numbers.
            if self.has_ended or streams.owner != os.getpid():
                raise ValueError(
                    f"{name} can be read only in the process of its task, while that runs"
                )

            if is_inline:
                start = MARKER_BYTES + offset
                return content[start : start + length]
            request = struct.pack("<QQQ", number, offset, length)
            return streams.ask(Up.READ, request)

        if is_inline:
            size = len(content) - MARKER_BYTES
        else:
            packed_size = content[MARKER_BYTES : MARKER_BYTES + SIZE_BYTES]
            size = int.from_bytes(packed_size, "little")
        return Ranges(name, size, read_at)
