"""The size of the thread pool of an event loop."""

import os

SHARED = min(32, (getattr(os, "process_cpu_count", os.cpu_count)() or 1) + 4)
