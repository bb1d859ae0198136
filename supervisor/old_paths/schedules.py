"""The classes that earlier releases had in a module of this name."""

from supervisor.features.cron.api import Added as Added
from supervisor.features.cron.queries import Schedule as Schedule
