"""What the cells report about the calls that they receive. The notes go to a file, outside the database."""

import dataclasses
import json
import os
import re
from collections import deque
from collections.abc import Mapping

from pydantic import BaseModel

from supervisor import Ended, Job


def note(cell, what, *values):
    """Record that *cell* has seen *values*, unless they are about the job of another cell, as for a global hook."""
    if any(type(value) is Job and value.queue != cell for value in values):
        return
    line = json.dumps([cell, f"{os.environ['FORMS_PHASE']} {what}({', '.join(map(describe, values))})"])
    with open(os.environ["FORMS_NOTES"], "a") as file:
        file.write(line + "\n")


def describe(value):
    """The type and the contents of *value*, the same in each run. This uses up an iterator, as its receiver would."""
    kind = type(value)  # `isinstance` would evaluate a proxy
    if kind is Job or kind.__name__ in ("LocalProxy", "QuerySet") or issubclass(kind, BaseException):
        return kind.__name__
    if kind is Ended:
        contents = {"reason": value.reason, "payload": value.payload}
    elif issubclass(kind, BaseModel):
        contents = dict(value)
    elif dataclasses.is_dataclass(kind):
        contents = vars(value)
    elif issubclass(kind, Mapping):
        contents = value
    elif issubclass(kind, list | tuple | set | frozenset | deque) or hasattr(kind, "__next__"):
        return f"{kind.__name__}[{', '.join(map(describe, value))}]"
    else:
        return f"{kind.__name__} {re.sub(r' at 0x[0-9a-f]+', '', ascii(str(value)))}"
    return f"{kind.__name__}{{{', '.join(f'{key!r}: {describe(item)}' for key, item in contents.items())}}}"
