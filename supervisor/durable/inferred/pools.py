"""Lets the workers of a pool swap identities.

The workers may take their items in a different order in each run, so one worker can get another's item. The two then
swap their `Lineage`, and each continues with the recorded steps of its item.

Elsewhere: when that happens (matching.py).
"""

from supervisor.durable.branches.tree import Branch, Lineage, upwards


def exchange(branch: Branch, name: str) -> None:
    """Give *branch* the lineage *name*. Its current, former or future holder gets the lineage of *branch*."""
    tree, own = branch.tree, branch.lineage
    if (other := tree.holder(name)) is not None:
        branch.lineage, other.lineage = other.lineage, own
        return
    spare = next((key for key, one in list(tree.spare.items()) if one.name == name), name)
    branch.lineage = tree.spare.get(spare) or Lineage(name)
    tree.spare[spare] = own


def function_names(branch: Branch) -> tuple[str, ...]:
    """Return the function names of *branch* and its ancestors. These are equal for all workers of a pool."""
    return tuple(one.label for one in upwards(branch))
