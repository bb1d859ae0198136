"""The handlers for tests of pacing, and one that computes in the main thread."""

from supervisor import handler
from tests.support.pacing_handlers import burn


@handler("p.main", main_thread=True)
def in_main_thread(seconds: float) -> None:
    burn(seconds, None)
