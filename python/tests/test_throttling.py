"""A cluster whose bucket throttles the requests for saved calls."""

from __future__ import annotations

import contextlib
import http.client
import math
import threading
import urllib.request
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Iterator

import gristmill as gm
import pytest
from conftest import PYTHON, serving, succeeds, wait_until
from servers import minio, needs_minio

# A call to the store tries five times, and is itself repeated five times.
BEYOND_USUAL_RETRIES = 26


class Handler(BaseHTTPRequestHandler):
    server: Proxy

    def forward(self) -> None:
        proxy = self.server
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if self.path == "/pay":
            proxy.payments += 1
            self.reply(200, [], b"")
        elif proxy.refuses(self.command, self.path):
            self.reply(503, [], b"<Error><Code>SlowDown</Code></Error>")
        else:
            with contextlib.closing(http.client.HTTPConnection(proxy.store)) as connection:
                connection.request(self.command, self.path, body, dict(self.headers))
                response = connection.getresponse()
                self.reply(response.status, response.getheaders(), response.read())

    def reply(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        self.send_response_only(status)
        for name, value in headers:
            if name.lower() != "transfer-encoding":
                self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    do_DELETE = do_GET = do_HEAD = do_POST = do_PUT = forward


class Proxy(ThreadingHTTPServer):
    """Stands before a store, and counts the requests for `/pay`."""

    request_queue_size = 128

    def __init__(self, store: str) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.store = store
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.payments = 0
        self.throttle("", "", 0)
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def throttle(self, method: str, word: str, count: float) -> None:
        """Refuses so many requests whose path has the word."""
        self.refusals = 0
        self.rule = method, word, count

    def refuses(self, method: str, path: str) -> bool:
        throttled_method, word, count = self.rule
        is_refused = method == throttled_method and word in path and self.refusals < count
        self.refusals += is_refused
        return is_refused


@pytest.fixture
def proxy(monkeypatch: pytest.MonkeyPatch) -> Iterator[Proxy]:
    """The proxy of the cluster `throttled`, which has one slot."""
    with minio(Path("minio").absolute(), ["lake"]) as variables, Proxy(variables["AWS_ENDPOINT_URL"][len("http://") :]) as server:
        for name, value in {**variables, "AWS_ENDPOINT_URL": server.url, "AWS_REGION": "us-east-1"}.items():
            monkeypatch.setenv(name, value)
        with serving(Path.cwd(), "throttled", "--store=s3://lake", "--slots=1"):
            yield server
        server.shutdown()


@pytest.mark.slow
@pytest.mark.one_version
@needs_minio
def test_a_job_waits_for_its_checkpoint_until_it_is_cancelled(proxy: Proxy, capsys: pytest.CaptureFixture[str]) -> None:
    url = f"{proxy.url}/pay"

    def pay(number: int) -> int:
        urllib.request.urlopen(url).close()
        return number + 1

    def paid() -> gm.Dataset[int]:
        return gm.from_list([1]).map(pay, version="1")

    options = {"python": PYTHON, "checkpoint": "ann/paid", "network": True}
    with gm.connect("throttled", **options):
        # A task saves its calls, a task reads them, and the caller uploads its list.
        for method, word, store in [("PUT", "/paid/_calls/", "checkpoint"), ("GET", "packs", "checkpoint"), ("PUT", "/list-", "cluster")]:
            proxy.throttle(method, word, BEYOND_USUAL_RETRIES)
            assert (paid().collect(), proxy.payments, proxy.refusals) == ([2], 1, BEYOND_USUAL_RETRIES)
            assert f"waiting for the {store}'s store" in capsys.readouterr().err

    proxy.throttle("GET", "packs", math.inf)
    with gm.connect("throttled", detach=True, **options):
        job = paid().write_json("ann/out").job
    wait_until(lambda: proxy.refusals)
    succeeds("job", "cancel", job, "--context=throttled")

    # This needs the only slot.
    with gm.connect("throttled", python=PYTHON):
        assert gm.from_list([1]).map(str).collect() == ["1"]
