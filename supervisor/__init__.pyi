# Type checkers read this file instead of `__init__.py`, which may be that of supervisord.
from supervisor.public import *
from supervisor.public import __all__ as __all__
from supervisor.public import handler as handler  # the decorator, not the module
