"""Uses the variables of an invitation that grants `shop.*`."""

import asyncio

from duet_client import Client, DuetError, aio, step, when

with Client.from_env() as duet:
    tea = duet.namespace("shop.tea")
    tea.put("python", "1")
    tea.delete("prices")
    assert tea.transaction([when.lacks_field("prices", "green")], [step.set_field("prices", "green", "4")]).held
    assert not tea.transaction([when.field("prices", "green", "5")], [step.set_counter("sold", 5)]).held
    assert tea.transaction([when.field("prices", "green", "4")], [step.set_counter("sold", 4)]).held
    assert tea.counter("sold") == 4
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
