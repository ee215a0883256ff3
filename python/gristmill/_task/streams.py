"""The streams of frames between an interpreter and the program that sends it tasks."""

from __future__ import annotations

import codecs
import json
import os
import select
import signal
import sys
import threading
from collections import deque
from typing import Callable, Union

from gristmill._script import user_warnings
from gristmill._task.frames import HEAD, Down, Up

Bytes = Union[bytes, bytearray, memoryview]
DOWN_KINDS = list(Down)
KINDS_WITH_PAIRS = {Up.GROUPS, Up.PICKLED_GROUPS, Up.SHUFFLED, Up.NUMBERS, Up.PAIRS}
# Flush threshold for frames with pairs, in bytes. They are buffered because each write wakes the
# reader.
FLUSH_BYTES = 256 << 10
# Seconds between two heartbeats.
HEARTBEAT_INTERVAL = 1.0
READ_BUFFER_BYTES = 1 << 20
# The code points that `surrogateescape` uses. The low byte of each is the original byte.
ESCAPED_BYTES = range(0xDC80, 0xDD00)
STDIN = 0
STDOUT = 1
STDERR = 2


def as_bytes(error: UnicodeError) -> tuple[bytes, int]:
    """A codec error handler that restores bytes that were not valid UTF-8, and encodes other lone
    surrogates.
    """
    if not isinstance(error, UnicodeEncodeError):
        raise error

    parts = []
    for character in error.object[error.start : error.end]:
        code_point = ord(character)
        if code_point in ESCAPED_BYTES:
            original_byte = code_point & 0xFF
            parts.append(bytes([original_byte]))
        else:
            parts.append(character.encode("utf-8", "surrogatepass"))
    return b"".join(parts), error.end


def as_escapes(error: UnicodeError) -> tuple[str, int]:
    """A codec error handler that escapes lone surrogates, for JSON."""
    if not isinstance(error, UnicodeEncodeError):
        raise error
    text = error.object[error.start : error.end]
    escapes = [f"\\\\u{ord(character):04x}" for character in text]
    return "".join(escapes), error.end


codecs.register_error("gristmill", as_bytes)
codecs.register_error("gristmill-json", as_escapes)


def as_json(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False).encode("utf-8", "gristmill-json")


def standard_streams() -> tuple[int, int]:
    """Reserves standard input and output for frames, and returns their new descriptors.

    Descriptors 0 and 1 are redirected, so that the job's code cannot corrupt the frames.
    """
    descriptors = os.dup(STDIN), os.dup(STDOUT)
    null = os.open(os.devnull, os.O_RDONLY)
    os.dup2(null, STDIN)
    os.close(null)
    # Output that the code prints goes to the log.
    os.dup2(STDERR, STDOUT)
    sys.stdout.reconfigure(line_buffering=True)  # type: ignore[union-attr]
    return descriptors


class Closed(BaseException):
    """Raised when the program has closed the stream, and so will send no more tasks."""


class Streams:
    def __init__(self, input_: int, output: int) -> None:
        self.input = os.fdopen(input_, "rb", READ_BUFFER_BYTES, closefd=False)
        self.output = output
        self.lock = threading.RLock()

        # Serialises reads of the input pipe. Files of `open_files` use it too, and a library may
        # read them in its own threads.
        self.reading = threading.Lock()
        self.unsent = bytearray()
        self.owner = os.getpid()

        # Frames that arrived while `ask` was waiting for its answer. `is_held` says whether the
        # program is holding back further input.
        self.early_frames: deque[tuple[Down, bytes]] = deque()
        self.is_held = False

        # The number of answers received and frames of pairs sent so far. Heartbeats use it to
        # detect progress.
        self.exchanged = 0
        # Set during a task. It returns a value that changes whenever the task makes progress, and
        # the payload for a heartbeat.
        self.progress: Callable[[], tuple[object, bytes]] | None = None

    def read(self) -> tuple[Down, bytes]:
        with self.reading:
            if self.early_frames:
                return self.early_frames.popleft()
            if self.is_held:
                self.is_held = False
                self.write(Up.RESUME)
            return self.receive()

    def ask(self, kind: Up, *question: Bytes) -> bytes:
        with self.reading:
            self.is_held = True
            self.write(kind, *question)
            while True:
                frame_kind, payload = self.receive()
                if frame_kind is Down.ANSWER:
                    break
                self.early_frames.append((frame_kind, payload))
            self.exchanged += 1
        return payload

    def receive(self) -> tuple[Down, bytes]:
        head = self.input.read(HEAD.size)
        if len(head) < HEAD.size:
            raise Closed

        length, kind = HEAD.unpack(head)
        if kind >= len(DOWN_KINDS):
            raise ValueError(
                f"the program sent a frame of unknown kind {kind}; it must come from the same "
                "release as this package"
            )

        payload = self.input.read(length)
        if len(payload) < length:
            raise Closed
        return DOWN_KINDS[kind], payload

    def write(self, kind: Up, *payload: Bytes) -> None:
        with self.lock:
            length = sum(map(len, payload))
            head = HEAD.pack(length, kind)
            for part in (head, *payload):
                if len(part) > FLUSH_BYTES:
                    self.send(part)
                else:
                    self.unsent += part

            if kind in KINDS_WITH_PAIRS:
                self.exchanged += 1
            if kind not in KINDS_WITH_PAIRS or len(self.unsent) > FLUSH_BYTES:
                self.send()

    def send(self, large: Bytes = b"") -> None:
        """Sends the buffer, and then `large` without copying it."""
        while self.unsent:
            written = os.write(self.output, self.unsent)
            del self.unsent[:written]
        sent = 0
        while sent < len(large):
            # Release the view now. The profile's sampler may keep this frame alive, and the caller
            # cannot resize a buffer that has a view.
            with memoryview(large)[sent:] as rest:
                sent += os.write(self.output, rest)

    def write_warnings(self) -> None:
        with self.lock:
            while user_warnings.unsent:
                warning = user_warnings.unsent.pop(0)
                self.write(Up.WARNING, warning)

    def write_notes(self, job: str) -> None:
        self.write_warnings()
        unsent = [text for text, is_sent in user_warnings.notes.items() if not is_sent]
        for text in unsent:
            self.write(Up.NOTE, f"{job} {text}".encode("utf-8", "replace"))
            user_warnings.notes[text] = True

    def write_status(self, line: str) -> None:
        # A forked child must not write frames, because they would interleave with its parent's.
        if self.owner == os.getpid():
            self.write(Up.STATUS, line.encode("utf-8", "backslashreplace"))
        else:
            print(f"reporter:status:{line}", file=sys.stderr, flush=True)

    def start_heartbeats(self) -> None:
        """Starts a thread that sends a heartbeat every `HEARTBEAT_INTERVAL` seconds, provided that
        the task has made progress.

        If the program closes the input during a task, that thread interrupts the task as Ctrl-C
        would. The input may still hold many records.
        """
        hangup = select.poll()
        hangup.register(self.input, select.POLLHUP)
        main_thread = threading.get_ident()

        def send_heartbeats() -> None:
            last_counters = None
            while not hangup.poll(HEARTBEAT_INTERVAL * 1000):
                progress = self.progress
                if not progress:
                    continue

                counters, payload = progress()
                if counters != last_counters:
                    last_counters = counters
                    self.write(Up.HEARTBEAT, payload)
                    self.write_warnings()

            if self.progress:
                signal.pthread_kill(main_thread, signal.SIGINT)

        threading.Thread(target=send_heartbeats, daemon=True).start()
