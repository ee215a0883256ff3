"""A server on loopback that answers in the formats of OpenAI, Anthropic, Gemini and Bedrock.

A prompt such as `do:busy` chooses a mishap. With a suffix, as in `do:busy:7`, only the first request with that prompt has it.
"""

from __future__ import annotations

import json
import re
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

PROMPT = re.compile(r"do:(\w+)(:\w+)?")
# The seconds that `busy` asks to wait.
WAIT = 7
STATUSES = {"busy": 429, "down": 503, "wrong": 400}
# What each model says.
GRAIN = {"name": "rye", "kilos": 3}
# The address of a server that is not there.
CLOSED = "http://127.0.0.1:9"


def answer_for(path: str) -> dict[str, Any]:
    text = json.dumps(GRAIN)
    if path.endswith("/chat/completions"):
        choice = {"index": 0, "finish_reason": "stop", "message": {"role": "assistant", "content": text}}
        usage = {"prompt_tokens": 1, "completion_tokens": 2, "total_tokens": 3}
        return {"id": "1", "object": "chat.completion", "created": 1, "model": "m", "choices": [choice], "usage": usage}

    if path.endswith("/responses"):
        content = [{"type": "output_text", "text": text, "annotations": []}]
        output = [{"id": "1", "type": "message", "role": "assistant", "status": "completed", "content": content}]
        tools = {"parallel_tool_calls": False, "tool_choice": "auto", "tools": []}
        return {"id": "1", "object": "response", "created_at": 1, "model": "m", "output": output, **tools}

    if path.endswith("/messages"):
        content = [{"type": "text", "text": text}]
        usage = {"input_tokens": 1, "output_tokens": 2}
        return {
            "id": "1",
            "type": "message",
            "role": "assistant",
            "model": "m",
            "content": content,
            "stop_reason": "end_turn",
            "usage": usage,
        }

    if path.endswith(":generateContent"):
        candidate = {"content": {"role": "model", "parts": [{"text": text}]}, "finishReason": "STOP"}
        return {"candidates": [candidate], "usageMetadata": {"promptTokenCount": 1, "candidatesTokenCount": 2, "totalTokenCount": 3}}

    if path.endswith("/converse"):
        return {"output": {"message": {"role": "assistant", "content": [{"text": text}]}}, "stopReason": "end_turn"}
    return GRAIN


def refusal_for(path: str, status: int) -> tuple[dict[str, str], dict[str, Any]]:
    """The headers and the body of an error."""
    is_busy = status == 429
    if path.endswith(":generateContent"):
        retry_info = {"@type": "type.googleapis.com/google.rpc.RetryInfo", "retryDelay": f"{WAIT}s"}
        return {}, {"error": {"code": status, "message": "not now", "status": "REFUSED", "details": [retry_info] if is_busy else []}}

    if path.endswith("/converse"):
        code = {429: "ThrottlingException", 503: "ServiceUnavailableException", 400: "ValidationException"}[status]
        wait = {"x-amz-retry-after": str(WAIT * 1000)} if is_busy else {}
        return {"x-amzn-ErrorType": code, **wait}, {"message": "not now"}

    wait = {"Retry-After": str(WAIT)} if is_busy else {}
    return wait, {"type": "error", "error": {"type": "refused", "message": "not now"}}


class Handler(BaseHTTPRequestHandler):
    server: Service

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        mishap = self.server.mishap_for(body.decode())
        path, _, _ = self.path.partition("?")

        if mishap in STATUSES:
            self.send(STATUSES[mishap], *refusal_for(path, STATUSES[mishap]))
        elif mishap in ("torn", "stalled"):
            self.send(200, {}, answer_for(path), missing_bytes=10)
        elif mishap not in ("silent", "cut"):
            self.send(200, {}, answer_for(path))

        if mishap in ("silent", "stalled"):
            # Wait until the client hangs up.
            self.rfile.read(1)

    def send(self, status: int, headers: dict[str, str], body: dict[str, Any], missing_bytes: int = 0) -> None:
        data = json.dumps(body).encode()
        self.send_response_only(status)
        for name, value in {"Content-Type": "application/json", "Content-Length": str(len(data)), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(data[: len(data) - missing_bytes])


class Service(ThreadingHTTPServer):
    request_queue_size = 128

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.prompts: list[str] = []
        threading.Thread(target=self.serve_forever, args=[0.01], daemon=True).start()

    def mishap_for(self, body: str) -> str:
        prompt = PROMPT.search(body)
        assert prompt, body
        mishap, suffix = prompt.groups()
        is_over = suffix and prompt[0] in self.prompts
        self.prompts.append(prompt[0])
        return "" if is_over else mishap
