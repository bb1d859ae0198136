"""The classes that earlier releases had in a module of this name."""

from supervisor.features.queue_limits.queries import QueueSettings as QueueSettings
