"""A process beside the workers that begins its work, and has none: `python -m tests.support.beside`."""

import asyncio

from supervisor.service.wire.handover import parent_gone, receive


async def main() -> None:
    async with parent_gone() as gone:
        await gone.wait()


if __name__ == "__main__":
    receive()
    asyncio.run(main())
