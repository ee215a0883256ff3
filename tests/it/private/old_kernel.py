"""Runs a program as if the kernel had an older Landlock: `old_kernel.py ABI PROGRAM ARGUMENT…`. With ABI 0 it has none.

A seccomp filter hands the call that asks for the ABI to a second process, which answers it (seccomp_unotify(2)).
"""

import contextlib
import ctypes
import errno
import fcntl
import os
import platform
import signal
import struct
import sys

SECCOMP = {"x86_64": 317, "aarch64": 277}[platform.machine()]
LANDLOCK_CREATE_RULESET = 444
ASKS_FOR_ABI = 1
LOAD, JUMP_IF_EQUAL, RETURN = 0x20, 0x15, 0x06
ALLOW, NOTIFY, FAIL = 0x7FFF0000, 0x7FC00000, 0x50000
SET_PDEATHSIG, SET_NO_NEW_PRIVS = 1, 38
SET_MODE_FILTER, NEW_LISTENER = 1, 8
RECEIVE, SEND = 0xC0502100, 0xC0182101

abi = int(sys.argv[1])
rules = [
    (LOAD, 0, 0, 0),
    (JUMP_IF_EQUAL, 0, 3, LANDLOCK_CREATE_RULESET),
    (LOAD, 0, 0, 32),
    (JUMP_IF_EQUAL, 0, 1, ASKS_FOR_ABI),
    (RETURN, 0, 0, NOTIFY if abi else FAIL | errno.ENOSYS),
    (RETURN, 0, 0, ALLOW),
]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
libc = ctypes.CDLL(None)
libc.prctl(SET_NO_NEW_PRIVS, 1, 0, 0, 0)
listener = libc.syscall(SECCOMP, SET_MODE_FILTER, NEW_LISTENER, struct.pack("HP", len(rules), ctypes.addressof(code)))
assert listener >= 0

if abi == 0 or os.fork():
    os.execvp(sys.argv[2], sys.argv[2:])

libc.prctl(SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
while True:
    # The caller may have been killed meanwhile.
    with contextlib.suppress(FileNotFoundError):
        request = fcntl.ioctl(listener, RECEIVE, bytes(80))
        fcntl.ioctl(listener, SEND, request[:8] + struct.pack("qiI", abi, 0, 0))
