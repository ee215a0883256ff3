"""One request with each client library, as its manual shows it, and without the library's own retries.

Each function takes the service's URL, a prompt, and the seconds to wait for an answer. It imports its library itself, so that an
interpreter imports only one.
"""

from __future__ import annotations

import asyncio
import inspect
import json
from typing import Any, Callable

import pydantic

KEY = "only-for-tests"
Ask = Callable[[str, str, float], Any]


class Grain(pydantic.BaseModel):
    name: str
    kilos: int


def chat(prompt: str) -> dict[str, Any]:
    return {"model": "m", "messages": [{"role": "user", "content": prompt}]}


def with_openai(url: str, prompt: str, seconds: float) -> Any:
    import openai

    with openai.OpenAI(base_url=url, api_key=KEY, max_retries=0, timeout=seconds) as client:
        return client.chat.completions.parse(**chat(prompt), response_format=Grain)


async def with_async_openai(url: str, prompt: str, seconds: float) -> Any:
    import openai

    async with openai.AsyncOpenAI(base_url=url, api_key=KEY, max_retries=0, timeout=seconds) as client:
        return await client.responses.parse(model="m", input=prompt, text_format=Grain)


def with_anthropic(url: str, prompt: str, seconds: float) -> Any:
    import anthropic

    with anthropic.Anthropic(base_url=url, api_key=KEY, max_retries=0, timeout=seconds) as client:
        return client.messages.parse(**chat(prompt), max_tokens=9, output_format=Grain)


async def with_async_anthropic(url: str, prompt: str, seconds: float) -> Any:
    import anthropic

    async with anthropic.AsyncAnthropic(base_url=url, api_key=KEY, max_retries=0, timeout=seconds) as client:
        return await client.messages.create(**chat(prompt), max_tokens=9)


def gemini_client(url: str, seconds: float) -> Any:
    from google import genai

    return genai.Client(api_key=KEY, vertexai=False, http_options={"base_url": url, "timeout": int(seconds * 1000)})


AS_GRAIN = {"response_mime_type": "application/json", "response_schema": Grain}


def with_gemini(url: str, prompt: str, seconds: float) -> Any:
    with gemini_client(url, seconds) as client:
        return client.models.generate_content(model="m", contents=prompt, config=AS_GRAIN)


async def with_async_gemini(url: str, prompt: str, seconds: float) -> Any:
    async with gemini_client(url, seconds).aio as client:
        return await client.models.generate_content(model="m", contents=prompt, config=AS_GRAIN)


def litellm_request(model: str, url: str, prompt: str, seconds: float) -> dict[str, Any]:
    return {**chat(prompt), "model": model, "api_base": url, "api_key": KEY, "max_retries": 0, "timeout": seconds}


def with_litellm(url: str, prompt: str, seconds: float) -> Any:
    import litellm

    return litellm.completion(**litellm_request("openai/m", url, prompt, seconds))


async def with_async_litellm(url: str, prompt: str, seconds: float) -> Any:
    import litellm

    return await litellm.acompletion(**litellm_request("anthropic/m", url, prompt, seconds))


def with_litellm_for_gemini(url: str, prompt: str, seconds: float) -> Any:
    import litellm

    return litellm.completion(**litellm_request("gemini/m", url, prompt, seconds))


def bedrock_client(url: str, seconds: float) -> Any:
    import botocore.config
    import botocore.session

    config = botocore.config.Config(read_timeout=seconds, retries={"total_max_attempts": 1}, proxies={})
    keys = {"aws_access_key_id": KEY, "aws_secret_access_key": KEY}
    return botocore.session.get_session().create_client("bedrock-runtime", "us-east-1", endpoint_url=url, config=config, **keys)


def with_botocore(url: str, prompt: str, seconds: float) -> Any:
    return bedrock_client(url, seconds).converse(modelId="m", messages=[{"role": "user", "content": [{"text": prompt}]}])


def with_httpx(url: str, prompt: str, seconds: float) -> Any:
    import httpx

    return httpx.post(url, content=prompt, timeout=seconds).raise_for_status().json()


async def with_async_httpx(url: str, prompt: str, seconds: float) -> Any:
    import httpx

    async with httpx.AsyncClient(timeout=seconds) as client:
        response = await client.post(url, content=prompt)
        return response.raise_for_status().json()


def with_requests(url: str, prompt: str, seconds: float) -> Any:
    import requests

    response = requests.post(url, data=prompt, timeout=seconds)
    response.raise_for_status()
    return response.json()


async def with_aiohttp(url: str, prompt: str, seconds: float) -> Any:
    import aiohttp

    session = aiohttp.ClientSession(raise_for_status=True, timeout=aiohttp.ClientTimeout(seconds))
    async with session, session.post(url, data=prompt) as response:
        return await response.json()


def with_urllib(url: str, prompt: str, seconds: float) -> Any:
    import urllib.request

    with urllib.request.urlopen(url, prompt.encode(), seconds) as response:
        return json.load(response)


class Clients:
    """Keeps six clients, and asks with each."""

    def __init__(self, url: str) -> None:
        import anthropic
        import httpx
        import openai
        import requests

        self.url = url
        self.openai = openai.OpenAI(base_url=url, api_key=KEY)
        self.anthropic = anthropic.Anthropic(base_url=url, api_key=KEY)
        self.gemini = gemini_client(url, 120)
        self.bedrock = bedrock_client(url, 120)
        self.httpx = httpx.Client(timeout=120)
        self.requests = requests.Session()

    def __call__(self, prompt: str) -> Any:
        self.openai.chat.completions.create(**chat(prompt))
        self.anthropic.messages.create(**chat(prompt), max_tokens=9)
        self.gemini.models.generate_content(model="m", contents=prompt)
        self.bedrock.converse(modelId="m", messages=[{"role": "user", "content": [{"text": prompt}]}])
        self.httpx.post(self.url, content=prompt)
        return self.requests.post(self.url, data=prompt).json()


ASKS: dict[str, Ask] = {name[len("with_") :]: ask for name, ask in list(globals().items()) if name.startswith("with_")}


def answer_of(ask: Ask, url: str, prompt: str, seconds: float = 120) -> Any:
    answer = ask(url, prompt, seconds)
    return asyncio.run(answer) if inspect.iscoroutine(answer) else answer
