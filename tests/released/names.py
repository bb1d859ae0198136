"""Which names of the package are public, and where the internal names of earlier releases are now."""

import functools
import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PUBLIC = {"supervisor", *(f"supervisor.{file.stem}" for file in (ROOT / "pg_supervisor").glob("*.py"))}
MOVED: dict[str, str | None] = {
    "supervisor.db.migrate:migrate": "supervisor.db.schema.migrate:migrate",
    "supervisor.db:migrate": "supervisor.db.schema:migrate",
    "supervisor.db.roles:names": "supervisor.db.schema.roles:names",
    "supervisor.db:queues": "supervisor.features.queue_limits:queries",
    "supervisor.worker.durable.patience:Patience": "supervisor.durable.inferred.busy_branches:InferredRest",
    "supervisor.worker.job_services:Offers": "supervisor.worker.services.shared_services:SharedServices",
    "supervisor.db:schedules": "supervisor.features.cron:queries",
    "supervisor.db:outbox": "supervisor.outbox.queries:operator",
    "supervisor.db.queries:outbox": "supervisor.outbox.queries:operator",
    "supervisor.db.queries:queues": "supervisor.features.queue_limits:queries",
    "supervisor.db.queries:schedules": "supervisor.features.cron:queries",
    "supervisor.db.queries:follow_ups": "supervisor.features.follow_ups:queries",
    "supervisor.db.queries:forecast": "supervisor.features.forecast:queries",
    "supervisor.parent.maintenance.gates:Gatekeeper": "supervisor.parent.maintenance.timers:TimerRunner",
    "supervisor.model.forecast:forecast": "supervisor.features.forecast.estimate:forecast",
    "supervisor.parent.states:State": "supervisor.parent.workers.processes.worker_states:ProcessState",
    "supervisor.parent.workers.worker_states:Happened": (
        "supervisor.parent.workers.processes.worker_states:ProcessEvent"
    ),
    "supervisor.parent.parts:Parts": "supervisor.parent.background_tasks:BackgroundTasks",
    "supervisor.worker.starting:probes": "supervisor.worker.lifecycle:patch_probes",
    "supervisor.worker:lane_marks": "supervisor.worker.claiming:claim_order",
    "supervisor.worker:log_store": "supervisor.features.job_logs:worker",
    "supervisor.doctor:Limits": "supervisor.doctor:Thresholds",
    "supervisor.job:Event": "supervisor.model.transitions:JobEvent",
    "supervisor.job:Status": "supervisor.model.transitions:Status",
    "supervisor:log": "supervisor.runtime:log",
    **dict.fromkeys(("supervisor:dsn", "supervisor:grace", "supervisor:trace", "supervisor.dashboard:orders")),
    **{f"supervisor.schedules:{name}": None for name in ("check_order", "check_command", "missed_word", "read_missed")},
    "supervisor.parent.common:MOST_LINKS": "supervisor.parent.common:MAX_SHARED_LINKS",
    "supervisor.db.queries.depths:MOST_COUNTED": "supervisor.db.queries.depths:MAX_COUNTED",
    "supervisor.db.queries.failures:MOST_COUNTED": "supervisor.db.queries.failures:MAX_COUNTED",
    "supervisor.celery.allow_list.entry:ListEntry": "supervisor.celery.allow_list.entry:AllowListEntry",
    "supervisor:exit_codes": "supervisor.runtime:exit_codes",
    "supervisor:exits": "supervisor.runtime:exit_codes",
}
"""Internal names that cannot be found by their names alone, or that a public module had. None means gone."""


def is_public(module: str, name: str) -> bool:
    """Whether users may import *name*, although perhaps not from *module*."""
    if module in PUBLIC:
        return not name.startswith("_") and f"{module}:{name}" not in MOVED
    return name in _sources()["supervisor"]


@functools.cache
def place(module: str, name: str) -> str | None:
    """Where *name* of *module* is now, as `module:name`. None if it is gone. A public name has to be where it was."""
    old, sources = f"{module}:{name}", _sources()
    if old in MOVED or module in PUBLIC or f"{module}.{name}" in sources or name in sources.get(module, {}):
        return MOVED.get(old, old)
    candidates = [one for one, names in sources.items() if names.get(name)]
    candidates += [one.rpartition(".")[0] for one in sources if one.endswith(f".{name}")]
    if "django" not in module:  # its modules cannot be imported without settings
        candidates = [one for one in candidates if "django" not in one]
    nearest = max(candidates, key=lambda one: len({*one.split(".")} & {*module.split(".")}), default=None)
    return nearest and f"{nearest}:{name}"


def exists(module: str, name: str, attribute: str = "") -> bool:
    """Whether *name* of *module* still exists. If it is a module, it must have *attribute* too."""
    found = place(module, name)
    names = _sources().get((found or "").replace(":", "."))
    return bool(found) and (names is None or not attribute or attribute in names or attribute.startswith("__"))


def with_from_imports(source: str) -> str:
    """Write `import supervisor.a.b as c` as `from supervisor.a import b as c`, so that there is only one form."""
    return re.sub(r"^import (supervisor\.[\w.]+)\.(\w+) as ", r"from \1 import \2 as ", source, flags=re.MULTILINE)


@functools.cache
def _sources() -> dict[str, dict[str, bool]]:
    """The names in each module, and whether the module defines them itself."""
    found = {}
    for file in sorted({*(ROOT / "supervisor").rglob("*.py")} - {*(ROOT / "supervisor/old_paths").iterdir()}):
        text = file.read_text()
        imports = re.findall(r"^ *(?:from [\w.]+ )?import (\([^)]*\)|.*)", text, re.MULTILINE)
        defined = re.findall(r"^(?:class |def |async def )?(\w+)(?:\(|\[|:| =)", text, re.MULTILINE)
        module = ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        found[module] = dict.fromkeys(re.findall(r"\w+", " ".join(imports)), False) | dict.fromkeys(defined, True)
    return found
