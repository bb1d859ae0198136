"""The statements that workflows send, with a typed function for each. This folder is on the layer of core/db/.

Elsewhere: signals, messages and streams are in db/queries/, because producers use them without importing the engine.
"""
