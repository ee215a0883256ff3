"""Calls a service for each row of JSON: python translate.py URL ROWS OUT [RATE]

The service takes and returns {"text": ...}, and allows RATE calls, by default 100/5s. A row whose
call fails stays, without a translation. It needs aiohttp.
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

    async def __call__(self, row: dict[str, Any]) -> str:
        async with self.session.post(self.url, json={"text": row["text"]}) as response:
            reply = await response.json()
            return str(reply["text"])

    async def close(self) -> None:
        await self.session.close()


rows = gm.read_json(sys.argv[2])
translated = rows.with_column(
    "translation",
    Translate,
    args=[sys.argv[1]],
    concurrency=200,
    rate=sys.argv[4] if len(sys.argv) > 4 else "100/5s",
    timeout=30,
    retries=5,
    retry_on=[429, *range(500, 600), TimeoutError, ConnectionError],
    on_error="null",
    max_failures=0.05,
)
translated.write_json(sys.argv[3])
