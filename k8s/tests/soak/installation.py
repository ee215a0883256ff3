"""The chart on the cluster of `k8s/tests/cluster/up`, with MinIO. The current folder is that which `run` has prepared."""

from __future__ import annotations

import base64
import contextlib
import json
import os
import secrets
import socket
import socketserver
import subprocess
import sys
import threading
import time
from pathlib import Path
from typing import Any, Iterator

HERE = Path(__file__).parent
SOURCES = {"old": Path("earlier").absolute(), "new": HERE.parents[2]}
STATE = Path("../state").resolve()
USERS = ("ann", "bob", "eve")


def output(*words: object, text: str = "", variables: dict[str, str] | None = None) -> str:
    done = subprocess.run(list(map(str, words)), input=text, text=True, capture_output=True, env=variables)
    if done.returncode:
        raise RuntimeError(f"{' '.join(map(str, words))}: {done.stdout}{done.stderr}")
    return done.stdout


def pods(component: str) -> list[Any]:
    return list(json.loads(output("kubectl", "get", "pods", "-o=json", f"-l=app.kubernetes.io/component={component}"))["items"])


def process_of(pod: Any) -> Path | None:
    """The folder in /proc of the first process of a pod's container."""
    container = pod["status"].get("containerStatuses", [{}])[0].get("containerID", "").partition("//")[2]
    for process in Path("/proc").glob("[0-9]*") if container else ():
        with contextlib.suppress(OSError):
            if container in (process / "cgroup").read_text() and "\t1\nNSpgid" in (process / "status").read_text():
                return process
    return None


def variables(user: str, release: str) -> dict[str, str]:
    """The environment of a user who has installed this release."""
    return {
        **os.environ,
        "GRISTMILL_CONFIG": os.path.abspath("contexts.json"),
        "GRISTMILL_CREDENTIALS": os.path.abspath(f"{user}.json"),
        "GRISTMILL_PROGRAM": os.path.abspath(release),
        "PYTHONPATH": f"{SOURCES[release]}/python:{SOURCES[release]}/python/tests",
        "PYTHONPYCACHEPREFIX": os.path.abspath("bytecode"),
    }


def gristmill(user: str, release: str, *words: str, text: str = "") -> str:
    return output(f"./{release}", *words, text=text, variables=variables(user, release))


def relay(target: tuple[str, int]) -> int:
    """A port of this machine that leads to the Service, whose certificate names localhost."""

    def copy(source: socket.socket, sink: socket.socket) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(1 << 16):
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError), socket.create_connection(target) as master:
                threading.Thread(target=copy, args=(master, self.request), daemon=True).start()
                copy(self.request, master)

    server = socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler)
    server.daemon_threads = True
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server.server_address[1]


def deploy(release: str, *flags: str) -> None:
    chart = SOURCES[release] / "k8s/deploy/chart"
    output("helm", "upgrade", "--install", "mill", chart, "-f", HERE / "values.yaml", f"--set=image.tag={release}", *flags)
    output("kubectl", "rollout", "status", "statefulset/mill", "--timeout=10m")


def upgrade(secret: str) -> None:
    output("kubectl", "create", "secret", "generic", "service", "--from-file=key=/dev/stdin", text=secret)
    provided = {"SERVICE_KEY": {"existingSecret": "service", "key": "key", "roles": ["user"]}}
    deploy("new", "--set=masters.retention=1d", f"--set-json=secrets={json.dumps(provided)}")


def log_in(user: str, first: str) -> None:
    gristmill(user, "old", "login", user, "--password-stdin", text=f"{first}\n{secrets.token_hex()}\n")


@contextlib.contextmanager
def installed() -> Iterator[None]:
    """Installs the earlier release, and logs all users in."""
    Path("minio/soak").mkdir(parents=True)
    key = secrets.token_hex()
    own = {"MINIO_ROOT_USER": "soak", "MINIO_ROOT_PASSWORD": key, "MINIO_UPDATE": "off", "MINIO_BROWSER": "off"}
    words = [f"{sys.prefix}/bin/minio", "server", "--quiet", "--address=10.200.0.1:9000", "minio"]
    with subprocess.Popen(words, env={**os.environ, **own}) as minio, contextlib.ExitStack() as stack:
        stack.callback(minio.kill)
        keys = f"AWS_ACCESS_KEY_ID=soak\nAWS_SECRET_ACCESS_KEY={key}\n"
        output("kubectl", "create", "secret", "generic", "bucket", "--from-env-file=/dev/stdin", text=keys)
        deploy("old")

        def field(name: str, path: str) -> str:
            return output("kubectl", "get", name, f"-o=jsonpath={{{path}}}")

        Path("ca.pem").write_bytes(base64.b64decode(field("secret/mill-master-tls", r".data.ca\.crt")))
        port = relay(("10.200.1.1", int(field("service/mill", ".spec.ports[0].nodePort"))))
        gristmill("admin", "old", "context", "add", "soak", f"localhost:{port}", f"--tls-ca={os.path.abspath('ca.pem')}")
        password = base64.b64decode(field("secret/mill-admin", ".data.password")).decode().strip()
        for tries_left in reversed(range(30)):
            try:
                log_in("admin", password)
                break
            except RuntimeError:
                if not tries_left:
                    raise
                time.sleep(2)
        for user in USERS:
            gristmill("admin", "old", "user", "add", user, "--role=user", "--password-stdin", text=f"{password}\n")
            log_in(user, password)
        yield
