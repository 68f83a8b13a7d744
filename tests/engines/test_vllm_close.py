"""Ray Data closes an engine from one thread while its event loop runs in another."""

import asyncio
from types import SimpleNamespace

from rayflow.engines.vllm import VllmEngine


async def test_the_output_handler_ends_before_the_engine_core():
    loop, outputs = asyncio.get_running_loop(), asyncio.Queue()
    handler = asyncio.create_task(outputs.get())
    engine = VllmEngine(VllmEngine.Config())
    engine._engine = SimpleNamespace(
        output_handler=handler,
        shutdown=lambda: loop.call_soon_threadsafe(outputs.put_nowait, "EngineDeadError"),
    )
    await asyncio.to_thread(engine.close)
    await asyncio.wait([handler])
    assert handler.cancelled()
