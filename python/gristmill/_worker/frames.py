"""The streams of frames between an interpreter and the program that sends it tasks.

A frame consists of the length of its content (32 bits, little-endian), a letter for its kind, and the content.
In:  T task (JSON), L lines, R records (each after its length), C rows (the bytes of input that they stand for and the
     number of offsets, then the offset of each row, all in 32 bits, then pickled lists, each after its length), K the
     same with columns, Z the same with a stream in Arrow's IPC format, Y such a stream to send back,
     M pairs of an earlier step, J the same with a list of matches after each pair,
     G groups (a list of keys with lists of values), H groups whose values come in pieces (a list, or bytes that are a
     pickled list), B V E a group in several frames, F the end of a task. In a join, a group has a tuple with such a list for
     each source. I the next file of a task (JSON), P a piece of another task, A the answer to a question.
     N the path of the plan for the next task. E makes it an actor (JSON), which then gets V a piece after its ticket (64 bits), and F.
Out: I functions of the file (JSON), P pairs (the part in 32 bits, then a dict from keys to values), Q the same with pickled
     values, S pairs that are not grouped, W pairs for a later step, O lines of the output, R runs of rows, Z a batch of Arrow, N a
     note, B a bad record (its offset in 64 bits, the length of the reason in 32 bits, the reason, the record), A a frame of
     records was processed, K heartbeat, D a task is complete (JSON), X the job's code failed (JSON), U numbers to
     fold (+, < or >, then S or W and the content of such a frame), Y how many more records a limited task takes (64 bits),
     T a status, G a warning (a line of text, then JSON), H a piece for helpers, J a question about such pieces, after which
     the program holds back all input until C, V a piece for actors, L such a question about it, F one about the
     journal, M an entry for it. An actor sends R once it has built its function, M after a ticket, O a ticket with outcomes, and D.
     G also carries records of `logging` and the times of a task.
M, S and W are a list in which keys and values alternate; a value of type bytes is a pickled list of the real value.
Other structured content has the format of the module marshal, version 2, with the additions of `tags`.
"""

from __future__ import annotations

import codecs
import io
import json
import marshal
import os
import pickle
import struct
import sys
import threading
import time
from collections import deque
from typing import Any, Callable

from gristmill._worker import tags, user_warnings
from gristmill._worker.keys import restored
from gristmill._worker.values import state

HEAD = struct.Struct("<IB")
# Target bytes of a frame of pairs.
WANTED = 4 << 20
# Bytes of frames with pairs that are sent together. Each write wakes the reader.
BUFFERED = 256 << 10
# Seconds between two heartbeats.
ALIVE = 1.0


def as_bytes(error: UnicodeError) -> tuple[bytes, int]:
    """Error handler of a codec: restores bytes that were not valid UTF-8, and encodes lone surrogates."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    text = error.object[error.start : error.end]
    parts = (bytes([ord(c) & 0xFF]) if 0xDC80 <= ord(c) <= 0xDCFF else c.encode("utf-8", "surrogatepass") for c in text)
    return b"".join(parts), error.end


def as_escapes(error: Any) -> tuple[str, int]:
    """Error handler of a codec: escapes lone surrogates, for JSON."""
    text = error.object[error.start : error.end]
    return "".join(f"\\\\u{ord(c):04x}" for c in text), error.end


codecs.register_error("gristmill", as_bytes)
codecs.register_error("gristmill-json", as_escapes)


def as_json(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False).encode("utf-8", "gristmill-json")


def standard_streams() -> tuple[int, int]:
    """Takes standard input and output for frames. The job's code gets others, so that it cannot disturb them."""
    taken = os.dup(0), os.dup(1)
    nothing = os.open(os.devnull, os.O_RDONLY)
    os.dup2(nothing, 0)
    os.close(nothing)
    # Output that the code prints goes to the log.
    os.dup2(2, 1)
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    return taken


class Closed(BaseException):
    """The program sends no more tasks."""


class Streams:
    """The streams of frames, over two descriptors."""

    def __init__(self, input_: int, output: int) -> None:
        self.input = os.fdopen(input_, "rb", 1 << 20, closefd=False)
        self.output, self.lock = output, threading.RLock()
        self.unsent, self.owner = bytearray(), os.getpid()
        # The frames that came before the answer to a question, whether further ones are held back, and the number of answers.
        self.early: deque[tuple[str, bytes]] = deque()
        self.is_held, self.answers = False, 0
        # A value that changes with the progress of the work, or None without work.
        self.progress: Callable[[], object] = lambda: state.task and state.task.progress()

    def read(self) -> tuple[str, bytes]:
        if self.early:
            return self.early.popleft()
        if self.is_held:
            self.is_held = False
            self.write("C")
        return self.receive()

    def ask(self, question: bytes, kind: str = "J") -> bytes:
        self.is_held = True
        self.write(kind, question)
        while (frame := self.receive())[0] != "A":
            self.early.append(frame)
        self.answers += 1
        return frame[1]

    def receive(self) -> tuple[str, bytes]:
        head = self.input.read(HEAD.size)
        if len(head) < HEAD.size:
            raise Closed
        length, kind = HEAD.unpack(head)
        payload = self.input.read(length)
        if len(payload) < length:
            raise Closed
        return chr(kind), payload

    def write(self, kind: str, *payload: Any) -> None:
        with self.lock:
            for part in (HEAD.pack(sum(map(len, payload)), ord(kind)), *payload):
                if len(part) > BUFFERED:
                    self.send(part)
                else:
                    self.unsent += part
            if kind not in "PQSUW" or len(self.unsent) > BUFFERED:
                self.send(b"")

    def send(self, large: Any) -> None:
        """Sends all that waits, and then a part that is not worth copying."""
        while self.unsent:
            del self.unsent[: os.write(self.output, self.unsent)]
        sent = 0
        while sent < len(large):
            sent += os.write(self.output, memoryview(large)[sent:])

    def write_warnings(self) -> None:
        with self.lock:
            while user_warnings.unsent:
                self.write("G", user_warnings.unsent.pop(0))

    def live(self) -> None:
        """Sends a heartbeat whenever the task has made progress."""

        def tell() -> None:
            before = None
            while True:
                time.sleep(ALIVE)
                now, task = self.progress(), state.task
                if now is not None and now != before:
                    self.write("K", task.reached() if task else b"")
                    self.write_warnings()
                before = now

        threading.Thread(target=tell, daemon=True).start()


class Again(Streams):
    """Prints the output of a task as text, for the script that repeats a failed task."""

    def write(self, kind: str, *payload: Any) -> None:
        content = b"".join(payload)
        text = content.decode("utf-8", "surrogateescape") if kind in "OX" else ""
        if kind in "PQ":
            for key, values in tags.without_tags(list(marshal.loads(content[4:]).items())):
                for value in pickle.loads(values) if kind == "Q" else values:
                    text += f"{restored(key)!r}\t{value!r}\n"
        elif kind in "SW":
            pairs = tags.loads(content)
            for key, value in zip(pairs[::2], pairs[1::2]):
                text += f"{restored(key)!r}\t{pickle.loads(value)[0] if type(value) is bytes else value!r}\n"
        elif kind == "R":
            rows = io.BytesIO(content)
            while rows.tell() < len(content):
                names, n, cells = marshal.load(rows)
                text += "".join(f"{dict(zip(names, cells[row * len(names) :]))!r}\n" for row in range(n))
        elif kind == "Z":
            from gristmill._worker.arrow import parsed

            text = "".join(f"{row!r}\n" for row in parsed(content).to_pylist())
        elif kind == "X":
            told = json.loads(text)
            sys.stderr.write("\n".join(told["words"] + [told["what"]]) + "\n")
            return
        data = text.encode("utf-8", "surrogateescape")
        while data:
            data = data[os.write(self.output, data) :]
