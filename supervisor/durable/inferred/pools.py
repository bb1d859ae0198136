"""The names of the workers of a pool.

They take their items in an order that may differ between runs, so a worker may
get the item of another one. Then the two exchange their `Lineage`, and each goes on with the stored steps of its item.

Elsewhere: when that happens (matching.py).
"""

from supervisor.durable.branches.tree import Branch, Lineage, upwards


def exchange(branch: Branch, name: str) -> None:
    """Give *branch* the lineage *name*. The branch that has it, had it or would get it takes that of *branch*."""
    tree, own = branch.tree, branch.lineage
    if (other := tree.holder(name)) is not None:
        branch.lineage, other.lineage = other.lineage, own
        return
    spare = next((key for key, one in list(tree.spare.items()) if one.name == name), name)
    branch.lineage = tree.spare.get(spare) or Lineage(name)
    tree.spare[spare] = own


def function_names(branch: Branch) -> tuple[str, ...]:
    """The names of its function and of those of its parents. The workers of a pool have the same."""
    return tuple(one.label for one in upwards(branch))
