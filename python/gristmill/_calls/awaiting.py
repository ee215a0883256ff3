"""Awaits the result of a function that is not `async` itself but returns an awaitable."""

from __future__ import annotations

import functools
from types import AsyncGeneratorType
from typing import TYPE_CHECKING, Any, AsyncIterator, Awaitable, Iterator

from gristmill._codec.detached import all_detached
from gristmill._script.values import IMMUTABLE

if TYPE_CHECKING:
    import asyncio

# A cache of types that are known not to be awaitable. Hot loops check it to avoid calling
# `awaited`.
READY: set[type] = {*IMMUTABLE, dict, list, tuple}
MAX_READY = 1000


def is_awaitable(value: object) -> bool:
    return hasattr(type(value), "__await__")


def awaited(value: Any, is_flat: bool = False) -> Any:
    """Awaits `value` if necessary.

    An async generator becomes an iterator if `is_flat`, and a list otherwise.
    """
    while is_awaitable(value):
        value = result_of(value)
    if type(value) is AsyncGeneratorType:
        return items_of(value) if is_flat else list(all_detached(items_of(value)))
    if len(READY) < MAX_READY:
        READY.add(type(value))
    return value


def items_of(generator: AsyncIterator[Any]) -> Iterator[Any]:
    while True:
        try:
            item = result_of(generator.__anext__())
        except StopAsyncIteration:
            return
        yield item


@functools.lru_cache(maxsize=1)
def event_loop() -> asyncio.AbstractEventLoop:
    """The event loop that all calls share, because async clients tie their connections to one loop.

    asyncio is imported lazily, so that jobs without async code start faster.
    """
    import asyncio
    import atexit

    loop = asyncio.new_event_loop()
    atexit.register(loop.close)
    return loop


def result_of(awaitable: Awaitable[Any]) -> Any:
    import asyncio
    from concurrent.futures import ThreadPoolExecutor

    async def wait() -> Any:
        return await awaitable

    loop = event_loop()
    task = loop.create_task(wait())
    try:
        if not asyncio._get_running_loop():
            return loop.run_until_complete(task)

        # Another event loop, such as Jupyter's, is already running in this thread, so run ours in a
        # separate thread.
        with ThreadPoolExecutor(max_workers=1) as executor:
            future = executor.submit(loop.run_until_complete, task)
            return future.result()
    finally:
        task.cancel()
