"""The servers that cases of pairs.py run against: one node, twenty workers, or a bucket behind a
delay.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Event, Thread

CLONE_NEWNET = 0x4000_0000
LATENCY_SECONDS = 0.03
MINIO = ("127.0.0.1", 9000)
PROXY = ("127.0.0.1", 9001)
# Without credentials, a client would ask the cloud's metadata address.
BUCKET = {
    "AWS_ENDPOINT_URL": f"http://{PROXY[0]}:{PROXY[1]}",
    "AWS_ALLOW_HTTP": "true",
    "AWS_ACCESS_KEY_ID": "bench",
    "AWS_SECRET_ACCESS_KEY": "bench-secret",
    "MINIO_ROOT_USER": "bench",
    "MINIO_ROOT_PASSWORD": "bench-secret",
    "MINIO_UPDATE": "off",
    "RCLONE_S3_PROVIDER": "Minio",
    "RCLONE_S3_ENV_AUTH": "true",
    "RCLONE_S3_ENDPOINT": f"http://{PROXY[0]}:{PROXY[1]}",
}


class Servers(ExitStack):
    """Processes that end with this context.

    Their data is in a temporary folder in the current one.
    """

    def __init__(self) -> None:
        super().__init__()
        folder = self.enter_context(TemporaryDirectory(prefix=".servers-", dir="."))
        self.folder = Path(folder).resolve()
        self.nodes: list[subprocess.Popen[bytes]] = []
        # Requests to the bucket, and bytes of its answers.
        self.requests = 0
        self.fetched = 0

    def start(self, command: list[str]) -> subprocess.Popen[bytes]:
        with open(self.folder / "log", "ab") as log:
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def node(self, command: list[str], *flags: str) -> subprocess.Popen[bytes]:
        data_folder = self.folder / str(len(self.nodes))
        process = self.start([*command, "--data", str(data_folder), *flags])
        self.nodes.append(process)
        return process

    def await_workers(self, gristmill: str, workers: int) -> None:
        log = self.folder / "log"
        for _ in range(600):
            registered = log.read_text().count("registered as worker")
            if registered >= workers:
                return
            time.sleep(0.1)
        raise TimeoutError(f"{gristmill} does not start: {log.read_text()}")

    def processor_seconds(self) -> list[float]:
        """Of each node, once they have deleted the files of the last job."""
        for _ in range(600):
            if not any(self.folder.glob("*/scratch/jobs/*")):
                break
            time.sleep(0.1)
        return [processor_seconds_of(node.pid) for node in self.nodes]

    def peak_mib(self) -> float:
        """Of the first node, which leads."""
        status = Path(f"/proc/{self.nodes[0].pid}/status").read_text()
        _, _, after_label = status.partition("VmHWM:")
        peak_kib = int(after_label.split()[0])
        return peak_kib / 1024


def processor_seconds_of(pid: int) -> float:
    stat = Path(f"/proc/{pid}/stat").read_text()
    _, _, after_name = stat.rpartition(")")
    fields = after_name.split()
    user_ticks = int(fields[11])
    system_ticks = int(fields[12])
    return (user_ticks + system_ticks) / os.sysconf("SC_CLK_TCK")


def has_interface(name: str) -> bool:
    return any(interface == name for _, interface in socket.if_nameindex())


def ip(*commands: str) -> None:
    for command in commands:
        subprocess.run(["ip", *command.split()], check=True)


def leave_the_network() -> None:
    """Moves this process into a network namespace without a route out. Needs root."""
    libc = ctypes.CDLL(None, use_errno=True)
    status = libc.unshare(CLONE_NEWNET)
    if status != 0:
        raise OSError(ctypes.get_errno(), "cannot create a network namespace")
    ip("link set lo up")


@contextmanager
def one_node(gristmill: str) -> Iterator[Servers]:
    """A master and a worker on loopback, whose store is the current folder."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        _, port = free.getsockname()
    address = f"127.0.0.1:{port}"
    os.environ["GRISTMILL_MASTER"] = address

    with Servers() as servers:
        servers.node(
            [gristmill, "serve"],
            "--no-login",
            "--processes",
            "isolated",
            "--store",
            ".",
            "--listen",
            address,
        )
        servers.await_workers(gristmill, 1)
        yield servers


@contextmanager
def fleet(gristmill: str, workers: int = 20) -> Iterator[Servers]:
    """A master, and workers of one slot in network namespaces of their own.

    Their store is the current folder.
    """
    leave_the_network()
    ip("link add name hub type bridge", "address add 10.0.0.1/24 dev hub", "link set hub up")
    with Servers() as servers:
        secret = servers.folder / "secret"
        secret.touch(0o600)
        secret.write_text(os.urandom(32).hex())
        os.environ.update(
            GRISTMILL_MASTER="127.0.0.1:7070",
            GRISTMILL_CREDENTIALS=str(servers.folder / "credentials"),
        )
        shared = ["--store", ".", "--insecure", "--node-secret", str(secret)]
        flags = [
            "--listen",
            "0.0.0.0:7070",
            "--advertise",
            "10.0.0.1:7070",
            "--admin-password-file",
            str(secret),
        ]
        servers.node([gristmill, "master"], *shared, *flags)
        for n in range(2, workers + 2):
            link = f"ip link add name eth0 type veth peer name port{n} netns {os.getpid()}"
            script = f'{link} && ip address add 10.0.0.{n}/24 dev eth0 && ip link set eth0 up && exec "$@"'
            flags = [
                "--masters",
                "10.0.0.1:7070",
                "--listen",
                f"10.0.0.{n}:7071",
                "--slots",
                "1",
                "--memory",
                "512MiB",
            ]
            servers.node(
                ["unshare", "--net", "sh", "-c", script, "sh", gristmill, "worker"], *shared, *flags
            )
            while not has_interface(f"port{n}"):
                time.sleep(0.01)
            ip(f"link set port{n} master hub up")

        servers.await_workers(gristmill, workers)
        # The first password must be changed.
        passwords = f"{secret.read_text()}\n{os.urandom(16).hex()}\n"
        subprocess.run(
            [gristmill, "login", "admin", "--password-stdin"], input=passwords.encode(), check=True
        )
        yield servers


def relay(
    source: socket.socket,
    target: socket.socket,
    answered: Event,
    servers: Servers,
    is_request: bool,
) -> None:
    """Passes bytes on without copying them. The first of each request are delayed."""
    pipe_out, pipe_in = os.pipe()
    size = fcntl.fcntl(pipe_in, fcntl.F_SETPIPE_SZ, 1 << 20)
    with suppress(OSError):
        while pending := os.splice(source.fileno(), pipe_in, size):
            if not is_request:
                servers.fetched += pending
                answered.set()
            elif answered.is_set():
                servers.requests += 1
                answered.clear()
                time.sleep(LATENCY_SECONDS)
            while pending:
                pending -= os.splice(pipe_out, target.fileno(), pending)

    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)

    os.close(pipe_out)
    os.close(pipe_in)


def proxy(listener: socket.socket, servers: Servers) -> None:
    with suppress(OSError):
        while True:
            client, _ = listener.accept()
            server = socket.create_connection(MINIO)
            answered = Event()
            answered.set()
            for source, target in ((client, server), (server, client)):
                source.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)
                is_request = source is client
                arguments = (source, target, answered, servers, is_request)
                Thread(target=relay, args=arguments, daemon=True).start()


@contextmanager
def bucket(gristmill: str, inputs: list[str], workers: int) -> Iterator[Servers]:
    """MinIO with these files in the bucket `bench`, behind a proxy that delays each request, and a
    cluster over it.
    """
    leave_the_network()
    os.environ.update(BUCKET, GRISTMILL_MASTER="127.0.0.1:7070")
    with Servers() as servers:
        (servers.folder / "minio/bench").mkdir(parents=True)
        host, port = MINIO
        servers.start(
            ["minio", "server", "--address", f"{host}:{port}", str(servers.folder / "minio")]
        )
        probe = ["rclone", "-q", "lsd", ":s3:", f"--s3-endpoint=http://{host}:{port}"]
        while subprocess.run(probe, capture_output=True).returncode != 0:
            time.sleep(0.1)

        listener = servers.enter_context(socket.create_server(PROXY, backlog=1024))
        Thread(target=proxy, args=(listener, servers), daemon=True).start()
        for name in inputs:
            subprocess.run(["rclone", "-q", "copy", name, ":s3:bench"], check=True)

        if workers:
            secret = servers.folder / "secret"
            shared = ["--store", "s3://bench", "--node-secret", str(secret)]
            secret.touch(0o600)
            secret.write_text(os.urandom(32).hex())
            servers.node([gristmill, "master"], "--no-login", *shared)
            for _ in range(workers):
                # Without a cache, each round fetches its input again.
                servers.node(
                    [gristmill, "worker"],
                    "--masters",
                    "127.0.0.1:7070",
                    "--slots",
                    "1",
                    "--input-cache",
                    "1",
                    *shared,
                )
            servers.await_workers(gristmill, workers)
        yield servers
