"""Makes a worker keep its prefetched jobs behind a long job, so that only a pause can release them."""

from supervisor.worker.state import claim_size

claim_size._STUCK_AFTER_S += 3600
