"""Calls a service for each row of JSON, 200 at a time: python translate.py URL ROWS OUT

The service takes and returns {"text": ...}. It needs aiohttp.
"""

from __future__ import annotations

import sys
from typing import Any

import aiohttp
import gristmill as gm


class Translate:
    def __init__(self, url: str) -> None:
        self.url = url
        self.session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0), raise_for_status=True
        )

    async def __call__(self, row: dict[str, Any]) -> dict[str, Any]:
        async with self.session.post(self.url, json={"text": row["text"]}) as response:
            return {**row, "translation": (await response.json())["text"]}

    async def close(self) -> None:
        await self.session.close()


gm.read_json(sys.argv[2]).map(
    Translate, args=[sys.argv[1]], concurrency=200, retries=5, timeout=30
).write_json(sys.argv[3])
