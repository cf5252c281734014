"""Uses the variables of an invitation that grants `shop.*`."""

import asyncio

from duet_client import Client, DuetError, aio

with Client.from_env() as duet:
    tea = duet.namespace("shop.tea")
    tea.put("python", "1")
    assert duet.request("GET", "/v1/whoami")["user"] == "till"
    try:
        duet.namespace("payroll").get("ada")
    except DuetError as error:
        assert "duet grant payroll --to till --read" in str(error), error
    else:
        raise AssertionError("payroll is readable")


async def read() -> None:
    async with aio.Client.from_env() as duet:
        assert await duet.namespace("shop.tea").get("python")


asyncio.run(read())
