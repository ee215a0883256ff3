"""The servers of other projects that tests start."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import threading
import urllib.request
from pathlib import Path
from typing import Any, Iterator

import pytest
from conftest import wait_until

MINIO = f"{os.environ['GRISTMILL_TOOLS']}/minio/bin/minio"
needs_minio = pytest.mark.skipif(not os.path.exists(MINIO), reason="needs MinIO, which .ci/tools installs")
POSTGRES = f"{os.environ['GRISTMILL_TOOLS']}/postgres/bin"
needs_postgres = pytest.mark.skipif(not os.path.exists(POSTGRES), reason="needs PostgreSQL, which .ci/tools installs")


def free_port() -> int:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        return free.getsockname()[1]


@contextlib.contextmanager
def cutting(address: str, after: int) -> Iterator[tuple[str, set[str]]]:
    """A relay that cuts a connection once it has passed so many bytes, once for each direction. Gives its address, and the cuts so far."""

    def pump(source: socket.socket, target: socket.socket, direction: str) -> None:
        passed = 0
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                if (passed := passed + len(data)) > after and direction not in cuts:
                    cuts.add(direction)
                    break
                target.sendall(data)
        for end in (source, target):
            with contextlib.suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)

    def accept() -> None:
        with contextlib.suppress(OSError):
            while client := ends.enter_context(listener.accept()[0]):
                server = ends.enter_context(socket.create_connection(("127.0.0.1", int(address.rpartition(":")[2]))))
                for way in ((client, server, "up"), (server, client, "down")):
                    threading.Thread(target=pump, args=way, daemon=True).start()

    cuts: set[str] = set()
    with contextlib.ExitStack() as ends, socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=accept, daemon=True).start()
        yield f"127.0.0.1:{listener.getsockname()[1]}", cuts
        listener.shutdown(socket.SHUT_RDWR)


@contextlib.contextmanager
def minio(folder: Path, buckets: list[str]) -> Iterator[dict[str, str]]:
    """Gives the variables of its clients."""
    address = f"127.0.0.1:{free_port()}"
    for bucket in buckets:
        (folder / bucket).mkdir(parents=True)

    def is_ready() -> Any:
        with contextlib.suppress(OSError):
            return urllib.request.urlopen(f"http://{address}/minio/health/cluster").close() or True

    own = {"MINIO_ROOT_USER": "miller", "MINIO_ROOT_PASSWORD": "only-for-tests", "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    words = [MINIO, "server", "--quiet", "--address", address, str(folder)]
    with subprocess.Popen(words, env={**os.environ, **own}, stdout=subprocess.DEVNULL) as server:
        try:
            wait_until(is_ready)
            keys = {"AWS_ACCESS_KEY_ID": own["MINIO_ROOT_USER"], "AWS_SECRET_ACCESS_KEY": own["MINIO_ROOT_PASSWORD"]}
            yield {"AWS_ENDPOINT_URL": f"http://{address}", "AWS_ALLOW_HTTP": "true", **keys}
        finally:
            server.kill()


@contextlib.contextmanager
def postgres(folder: Path) -> Iterator[str]:
    """Gives the URL of its database."""
    # It refuses to run as root.
    user = ["unshare", "--map-user=1", "--map-group=1"] if os.geteuid() == 0 else []
    subprocess.run([*user, f"{POSTGRES}/initdb", "--no-sync", "--auth=trust", "--encoding=UTF8", "--username=miller", folder], check=True)
    port = free_port()
    url = f"postgresql://miller@127.0.0.1:{port}/postgres"
    with subprocess.Popen([*user, f"{POSTGRES}/postgres", "-F", "-D", folder, "-h", "127.0.0.1", "-p", str(port), "-k", ""]) as server:
        try:
            wait_until(lambda: subprocess.run([f"{POSTGRES}/pg_isready", "-qd", url]).returncode == 0)
            yield url
        finally:
            server.send_signal(signal.SIGQUIT)
