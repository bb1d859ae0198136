"""A batch handler. It is not in pacing_handlers.py, because it changes the size of its worker's claims."""

from pathlib import Path

from supervisor import Batch, handler


@handler("p.batch", batch=10)
async def note_size(items: Batch[dict[str, str]]) -> None:
    with Path(items[0]["notes"]).open("a") as file:
        file.write(f"{len(items)}\n")
