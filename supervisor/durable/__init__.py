"""Jobs of many steps. The law, which docs/durable.md states for users:

    A handler has the effects and the result that the same function would have if it ran once, in memory, and its waits
    were plain awaits. Where a later run cannot be sure of that, the job stops as dead, with the step and the cause
    named, before any effect.

Each run calls the handler from its first line. It first sees again what earlier runs have seen, in the same order.
Only then does anything new begin.
"""
