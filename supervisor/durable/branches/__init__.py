"""Which branch runs, which one rests, and how a run ends."""
