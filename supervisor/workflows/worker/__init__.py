"""The engine's part in a worker process: it stores steps and child jobs on a connection of the worker.

Always true: this is the only folder of the engine that imports the worker.

Elsewhere: when a worker imports the engine (service/worker/services/workflow_engine.py); the interface of a store
(workflows/host.py).
"""
