"""The application of long_tasks.py, in workers that take its empty tasks for short however slow the machine is."""

from supervisor.service.worker.state import claim_size
from tests.celery.long_tasks import app

__all__ = ["app"]

claim_size._PREFETCH_FOR_S = claim_size._KEPT_FOR_S = 5.0
