"""Fetches Django's source archive, which contains its own tests."""

import subprocess
import sys
from pathlib import Path
from typing import Final

from tests.support import once
from tests.support.service import ROOT

RELEASE: Final = "6.1.4"


def source() -> Path:
    """Django's source archive. It is kept in build/, because pip takes long to look into it."""
    place = ROOT / "build" / f"django-{RELEASE}.tar.gz"
    words = ("--no-deps", "--no-binary=django", "--ignore-requires-python", f"--dest={place.parent}")
    command = [sys.executable, "-m", "pip", "download", "--quiet", *words, f"django=={RELEASE}"]
    once.made("django", lambda _: place.exists() or subprocess.run(command, check=True, timeout=300))
    return place
