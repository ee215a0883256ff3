"""Counts the words of a file on a cluster, over gRPC: logs in, uploads, submits, watches, and
prints the result.

    pip install grpcio grpcio-tools google-crc32c
    mkdir stubs
    python -m grpc_tools.protoc -I proto --python_out=stubs --pyi_out=stubs --grpc_python_out=stubs proto/gristmill/v1/*.proto
    PYTHONPATH=stubs python examples/grpc/client.py 127.0.0.1:7070 ann examples/books/the-mill.txt

The stubs are the package `gristmill.v1`. Use an environment without the package `gristmill`, which
would hide them.
"""

from __future__ import annotations

import argparse
import getpass
import sys
import time
import uuid
from pathlib import Path
from typing import BinaryIO, Callable, Iterator, Tuple, TypeVar

import google_crc32c
import grpc
from gristmill.v1 import (
    access_pb2,
    access_pb2_grpc,
    data_pb2,
    data_pb2_grpc,
    job_pb2,
    jobs_pb2,
    jobs_pb2_grpc,
)

# Deadline of a call that is not a stream.
TIMEOUT_SECONDS = 30
# Largest piece of an upload.
PIECE_BYTES = 1 << 20
# Attempts of a call that is safe to repeat, and the pause between them.
ATTEMPTS = 30
PAUSE_SECONDS = 1
TEMPORARY = (
    grpc.StatusCode.UNAVAILABLE,
    grpc.StatusCode.ABORTED,
    grpc.StatusCode.UNKNOWN,
    grpc.StatusCode.DEADLINE_EXCEEDED,
)

T = TypeVar("T")
Metadata = Tuple[Tuple[str, str], ...]


def retried(call: Callable[[], T]) -> T:
    """Repeats a call while the cluster elects a leader, or a master restarts."""
    for _ in range(ATTEMPTS - 1):
        try:
            return call()
        except grpc.RpcError as error:
            if error.code() not in TEMPORARY:
                raise
        time.sleep(PAUSE_SECONDS)
    return call()


def login(channel: grpc.Channel, user: str, password: str) -> Metadata:
    """Returns the header for all other calls.

    Its token is valid for 30 minutes; `Access.Refresh` gives the next one.
    """
    access = access_pb2_grpc.AccessStub(channel)
    request = access_pb2.LoginRequest(user=user, password=password, label="example")
    tokens: access_pb2.TokenResponse = retried(
        lambda: access.Login(request, timeout=TIMEOUT_SECONDS)
    )
    return (("authorization", f"Bearer {tokens.access_token}"),)


def pieces(name: str, file: BinaryIO) -> Iterator[data_pb2.PutRequest]:
    """The messages of an upload: the name, the content, and its length and checksum."""
    yield data_pb2.PutRequest(begin=data_pb2.PutBegin(name=name))
    end = data_pb2.PutEnd()
    while piece := file.read(PIECE_BYTES):
        end.bytes += len(piece)
        end.crc32c = google_crc32c.extend(end.crc32c, piece)
        yield data_pb2.PutRequest(content=piece)
    yield data_pb2.PutRequest(end=end)


def watch(jobs: jobs_pb2_grpc.JobsStub, token: Metadata, job: str) -> job_pb2.JobStatus:
    """Prints the progress of a job, and returns its last status. The stream ends with the job."""
    status = job_pb2.JobStatus()
    request = jobs_pb2.WatchJobRequest(job=job)
    updates: Iterator[job_pb2.JobStatus] = jobs.Watch(request, metadata=token)
    for status in updates:
        state = job_pb2.JobState.Name(status.state)
        print(f"{state}: {status.maps.done} of {status.maps.total} map tasks", file=sys.stderr)
    return status


def count_words(channel: grpc.Channel, token: Metadata, folder: str, file: BinaryIO) -> None:
    data = data_pb2_grpc.DataStub(channel)
    data.Put(pieces(f"{folder}/input", file), metadata=token)

    jobs = jobs_pb2_grpc.JobsStub(channel)
    spec = job_pb2.JobSpec(
        app=job_pb2.App(name="wordcount"), inputs=[f"{folder}/input"], output=f"{folder}/words"
    )

    # All attempts have the same key, so the job is created once.
    request = jobs_pb2.SubmitRequest(key=uuid.uuid4().hex, spec=spec)
    submitted: jobs_pb2.SubmitResponse = retried(
        lambda: jobs.Submit(request, metadata=token, timeout=TIMEOUT_SECONDS)
    )

    status = retried(lambda: watch(jobs, token, submitted.job))
    if status.state != job_pb2.JOB_STATE_COMPLETED:
        sys.exit(f"job {status.id} did not complete: {status.error.message}")

    chunk: jobs_pb2.Chunk
    for chunk in jobs.Result(jobs_pb2.ResultRequest(job=submitted.job), metadata=token):
        if chunk.HasField("crc32c") and chunk.crc32c != google_crc32c.value(chunk.content):
            sys.exit("the result was damaged on its way; try again")
        sys.stdout.buffer.write(chunk.content)


def main() -> None:
    parser = argparse.ArgumentParser(description="Count the words of a file on a cluster")
    parser.add_argument("address", help="HOST:PORT of a master")
    parser.add_argument(
        "user",
        help="user to log in as; the password is read from the terminal, or from standard input",
    )
    parser.add_argument("file", type=Path, help="file of this machine")
    parser.add_argument(
        "--tls-ca",
        type=Path,
        help="certificate of the cluster's authority; without it, the connection is not encrypted",
    )
    args = parser.parse_args()

    if sys.stdin.isatty():
        password = getpass.getpass()
    else:
        password = sys.stdin.readline().rstrip("\n")

    if args.tls_ca:
        credentials = grpc.ssl_channel_credentials(args.tls_ca.read_bytes())
        channel = grpc.secure_channel(args.address, credentials)
    else:
        channel = grpc.insecure_channel(args.address)

    with channel, args.file.open("rb") as file:
        try:
            token = login(channel, args.user, password)
            # The files of a user are below the user's name.
            folder = f"{args.user}/{uuid.uuid4().hex}"
            count_words(channel, token, folder, file)
        except grpc.RpcError as error:
            sys.exit(f"{error.code().name}: {error.details()}")


if __name__ == "__main__":
    main()
