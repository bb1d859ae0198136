"""The processes of a running supervisor. The kernel says which exist and who started them."""

from collections.abc import Iterator
from typing import Final

from tests.pictures import svg
from tests.support import proc
from tests.support.service import Service

# The colour of each role, whether it connects to PostgreSQL, and what it does.
_ROLES: Final = {
    "parent": ("blue", True, "watches workers, renews leases, listens for jobs"),
    "fork server": ("grey", False, "imports your handlers once, forks workers"),
    "worker": ("green", True, "claims jobs, runs handlers, stores results"),
    "dashboard": ("amber", True, "serves the web dashboard (optional)"),
    "resource tracker": ("grey", False, "a helper of Python's multiprocessing"),
}
_BY_COMMAND: Final = {"resource_tracker": "resource tracker", "forkserver": "fork server", "dashboard": "dashboard"}
_WIDTH, _HEIGHT, _ROW, _INDENT, _MARGIN, _DATABASE = 400, 58, 72, 56, 28, 640


def draw(service: Service) -> str:
    """The diagram. A process whose role is unknown raises an error."""
    tree = list(_tree(service, service.parent_pid, "parent", 0))
    height = 2 * _MARGIN + _ROW * (len(tree) - 1) + _HEIGHT
    parts, starter_y = [], {}
    for row, (depth, role, name) in enumerate(tree):
        colour, connects, does = _ROLES[role]
        left, y = _MARGIN + _INDENT * depth, _MARGIN + _HEIGHT // 2 + _ROW * row
        starter_y[depth] = y
        parts.append(svg.box((left + _WIDTH // 2, y), (_WIDTH, _HEIGHT), colour, name, [does]))
        if depth:
            x = left - _INDENT + 22
            parts.append(svg.line([(x, starter_y[depth - 1] + _HEIGHT // 2), (x, y), (left, y)]))
        if connects:
            parts.append(svg.line([(left + _WIDTH, y), (_DATABASE, y)], dashed=True))
    holds = ["your data and your jobs,", "shared by all supervisors"]
    parts.append(svg.box((_DATABASE + 105, height // 2), (210, height - 2 * _MARGIN), "blue", "PostgreSQL", holds))
    return svg.document("The processes of one supervisor", _DATABASE + 210 + _MARGIN, height, parts)


def _tree(service: Service, pid: int, role: str, depth: int) -> Iterator[tuple[int, str, str]]:
    """The depth, the role and the name of a process and of all below it."""
    slots = {worker: slot for slot, worker in service.workers().items()}
    yield depth, role, {"parent": "parent: supervisor run", "worker": f"worker {slots.get(pid)}"}.get(role, role)
    below = {child.pid: "worker" if child.pid in slots else _role(child.pid) for child in proc.children(pid)}
    for child in sorted(below, key=lambda one: (list(_ROLES).index(below[one]), slots.get(one))):
        yield from _tree(service, child, below[child], depth + 1)


def _role(pid: int) -> str:
    command = proc.command_line(pid)
    for word, role in _BY_COMMAND.items():
        if f".{word}" in command:
            return role
    raise LookupError(f"the picture has no role for the process {command!r}")
