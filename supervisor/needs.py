"""See what jobs lack while a provider is unavailable; hold the jobs that need it, or let them run.

This is the public path. The code is in control/needs.py.
"""

from supervisor.control.needs import Need, close_need, needs, open_need

__all__ = ["Need", "close_need", "needs", "open_need"]
