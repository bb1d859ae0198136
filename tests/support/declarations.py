"""Declares kinds as a supervisor does."""

import json
from typing import Any

from tests.support.database import Database

USUAL = {"queue": "default", "priority": 0, "max_attempts": 20, "max_crashes": 3}


def declare(db: Database, kinds: dict[str, dict[str, Any]], ttl_s: float = 60) -> list[str]:
    """Declare these handlers as a supervisor does. Return the kinds that only other supervisors have."""
    return db.value("select others from supervisor.declare_kinds(%s::jsonb, %s)", [json.dumps(kinds), ttl_s])
