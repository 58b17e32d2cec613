"""Writes that asyncio starts together."""

import asyncio
import pickle

import pytest

import plimsoll.aio


@pytest.mark.parametrize("id", ["app:cache", "app:records", "app:deployments", "app:sessions"])
def test_writes_of_one_key_keep_their_order(id: str) -> None:
    async def check(one: plimsoll.aio.Store, other: plimsoll.aio.Store) -> None:
        rounds = [
            asyncio.gather(one.set("k", n), other.delete("k"), one.delete("k"), other.set_many({"k": n}), one.delete_many(["k"]))
            for n in range(20)
        ]
        assert [list(await it) for it in rounds] == [[None, True, False, None, 1]] * 20

    async def main() -> None:
        async with plimsoll.aio.open() as engine:
            stores = await engine.store(id), await engine.store(id)
            await check(*stores)
        if id != "app:cache":
            copy, stores = pickle.loads(pickle.dumps((engine, stores)))
            async with copy:
                await check(*stores)

    asyncio.run(main())


def test_canceled_write_leaves_the_others_in_order() -> None:
    async def main() -> None:
        async with plimsoll.aio.open_folder("data") as engine:
            store = await engine.store("jobs")
            puts = [asyncio.create_task(store.put("k", n)) for n in range(20)]
            await asyncio.sleep(0)
            puts.pop(10).cancel()
            revisions = [int(entry.version.partition("-")[2]) for entry in await asyncio.gather(*puts)]
            assert revisions == sorted(revisions)

    asyncio.run(main())
