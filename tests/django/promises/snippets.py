"""Pieces of source code that several rows of the table use."""

FAILURE_HANDLER = "@handler('promised.undo')\ndef undo(ended: Ended): seen.append(ended.payload)"
SLOW = "await asyncio.sleep(0.05); assert not job.cancelled"
