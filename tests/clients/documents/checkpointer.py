"""LangGraph's conformance suite for checkpointers, on its checkpointer for Redis."""
import importlib
import pkgutil

import pytest
from langgraph.checkpoint.conformance import spec
from langgraph.checkpoint.redis import AsyncRedisSaver


def checks():
    for found in pkgutil.iter_modules(spec.__path__, spec.__name__ + "."):
        yield from (check for name, check in vars(importlib.import_module(found.name)).items() if name.startswith("test_") and callable(check))


@pytest.mark.parametrize("check", checks())
async def test_checkpointer(check):
    async with AsyncRedisSaver.from_conn_string("redis://localhost") as checkpointer:
        await checkpointer.asetup()
        await check(checkpointer)
