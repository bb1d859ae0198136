"""What a run that is not clean leaves behind, so that it can be examined. A seed seldom gives the same failure twice.

faults.json    the faults, with their times
node0-0.log    the log of each supervisor, in the order of their starts
postgres.log   the server's log
database.sql   a dump of the queue and of the checker's tables; `psql -f` restores it
"""

import json
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Final

from tests.chaos.world import World
from tests.support.service import ROOT

KEPT: Final = ROOT / "build/chaos"


def keep(world: World, parent: Path, seed: int) -> Path:
    """Write these files into a new folder of *parent*, and return the folder. The supervisors must have ended."""
    parent.mkdir(parents=True, exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix=f"seed-{seed}-", dir=parent))
    (folder / "faults.json").write_text(json.dumps(world.record, indent=1, default=str))
    for node in world.nodes:
        for number, service in enumerate([*node.past, node.service]):
            (folder / f"{node.name}-{number}.log").write_text(service.tail(1_000_000))
    shutil.copy(world.server.log_path, folder)
    if world.disk is not None:  # a run that has raised may have ended in the middle of a fault
        world.disk.free()
    world.server.start()
    dump = [world.server.program("pg_dump"), "--no-owner", "--no-privileges", "--no-tablespaces"]
    dump += ["--file", folder / "database.sql", world.server.superuser_conninfo(world.db.name)]
    subprocess.run(dump, check=True, timeout=600)
    return folder
