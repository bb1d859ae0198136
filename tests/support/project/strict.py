"""Settings with a stricter isolation level, and with a second database that has the models of the project."""

from psycopg import IsolationLevel

from tests.support.project.settings import *  # noqa: F403
from tests.support.project.settings import DATABASES

DATABASES = {
    "default": {**DATABASES["default"], "OPTIONS": {"isolation_level": IsolationLevel.REPEATABLE_READ}},
    "models": DATABASES["default"],
}
