"""The classes that earlier releases had in a module of this name."""

from supervisor.features.stacks.api import JobStack as JobStack
from supervisor.features.stacks.model import Stack as Stack
from supervisor.features.stacks.model import StackFrame as StackFrame
