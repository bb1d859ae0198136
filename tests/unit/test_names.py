"""A search for the name of a class finds one thing."""

import re
from collections import defaultdict
from pathlib import Path

PACKAGE = Path(__file__).parents[2] / "supervisor"
# Django dictates the name `Command`, and its models show the queue's own things under their own names.
# Settings of both Django and Celery name a `Backend`.
EXEMPT = ("django/management/", "django/models.py", "celery/backend.py")


def test_no_two_classes_have_the_same_name():
    places = defaultdict(set)
    for file in PACKAGE.rglob("*.py"):
        place = file.relative_to(PACKAGE).as_posix()
        if not place.startswith(EXEMPT):
            for name in re.findall(r"^class ([A-Z]\w*)", file.read_text(encoding="utf-8"), re.MULTILINE):
                places[name].add(place)

    assert places["Parent"] == {"service/parent/service.py"}
    assert {name: found for name, found in places.items() if len(found) > 1} == {}
