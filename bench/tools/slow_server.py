"""An HTTP server on loopback that answers `GET /100` after 100 milliseconds. It runs in a thread of the bench."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress


async def _answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with suppress(ConnectionError, asyncio.IncompleteReadError):  # the bench has killed the client
        request = await reader.readuntil(b"\r\n\r\n")
        await asyncio.sleep(int(request.split()[1][1:]) / 1000)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nok")
    writer.close()


@contextmanager
def slow_server() -> Iterator[int]:
    """Run it during the block, and yield its port."""
    loop = asyncio.new_event_loop()
    server = loop.run_until_complete(asyncio.start_server(_answer, "127.0.0.1", 0, backlog=1000))
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        server.close()
        loop.close()
