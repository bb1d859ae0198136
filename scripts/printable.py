"""Adds the Unicode version of the running Python to the table of workflows/journal/stable_repr.py.

    python scripts/printable.py supervisor/workflows/journal/printable.txt

Each line has a version, and the ranges of code points that Python has printed since that version, in hexadecimal.
"""

import itertools
import sys
import unicodedata
from pathlib import Path

table = Path(sys.argv[1])
lines = table.read_text().splitlines()
known = set()
for part in (part for line in lines for part in line.split()[1:]):
    first, last = (int(end, 16) for end in part.split("-"))
    known.update(range(first, last + 1))
new = [point for point in range(sys.maxunicode + 1) if chr(point).isprintable() and point not in known]
runs = [[point for _, point in run] for _, run in itertools.groupby(enumerate(new), lambda pair: pair[1] - pair[0])]
if runs:
    lines.append(" ".join([unicodedata.unidata_version, *(f"{run[0]:x}-{run[-1]:x}" for run in runs)]))
table.write_text("\n".join(lines) + "\n")
