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
        connector = aiohttp.TCPConnector(limit=0)
        self.session = aiohttp.ClientSession(connector=connector, raise_for_status=True)

    async def __call__(self, row: dict[str, Any]) -> dict[str, Any]:
        async with self.session.post(self.url, json={"text": row["text"]}) as response:
            reply = await response.json()
            return {**row, "translation": reply["text"]}

    async def close(self) -> None:
        await self.session.close()


rows = gm.read_json(sys.argv[2])
translated = rows.map(Translate, args=[sys.argv[1]], concurrency=200, retries=5, timeout=30)
translated.write_json(sys.argv[3])
