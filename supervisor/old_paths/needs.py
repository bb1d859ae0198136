"""The classes that earlier releases had in a module of this name."""

from supervisor.features.needs.queries import Need as Need
