"""The size of the thread pool of an event loop."""

import os

SHARED = min(32, (os.process_cpu_count() or 1) + 4)
