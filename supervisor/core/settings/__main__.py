"""Writes docs/reference/settings.md."""

from pathlib import Path

from supervisor.core.settings.document import document

target = Path(__file__).resolve().parents[3] / "docs" / "reference/settings.md"
target.write_text(document(), encoding="utf-8")
print(f"wrote {target}")
