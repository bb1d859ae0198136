"""`job.step_key(name)` in a task or thread that `job.spawn` did not start, such as that of `sync_to_async`.

The caller gets the key of the branch that started it. Such callers have no fixed order, so they cannot have a key
each.

Always true: two of them never get the same key without `item=`, or a provider would drop one of two requests.

Elsewhere: deriving a key (journal/keys.py).
"""

import threading
from contextvars import Token

from supervisor.workflows.branches.tree import Branch, Tree, current_branch


class ThreadKeys:
    """Remembers which task or thread has taken each key of one run."""

    def __init__(self, tree: Tree) -> None:
        self._tree = tree
        self._lock = threading.Lock()
        self._takers: dict[str, Token[Branch | None] | None] = {}

    def take(self, key: str) -> bool:
        """Give *key* to the caller, and return False if another task or thread has it.

        A caller is identified by its context, because a pool's thread serves many. One that has not inherited a context
        from the handler cannot be recognized, and may ask only once.
        """
        with self._lock:
            if key in self._takers and not _was_set_in_this_context(self._takers[key]):
                return False
            branch = self._tree.inherited_branch()
            self._takers[key] = None if branch is None else current_branch.set(branch)
        return True


def _was_set_in_this_context(token: Token[Branch | None] | None) -> bool:
    if token is None:
        return False
    try:
        current_branch.reset(token)
    except ValueError:
        return False
    return True
