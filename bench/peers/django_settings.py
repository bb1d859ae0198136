"""The Django project of the bench `features`. BENCH_DJANGO names the app whose backend runs its task."""

import os
from importlib.util import find_spec

from psycopg.conninfo import conninfo_to_dict

_APP = os.environ["BENCH_DJANGO"]
_BACKENDS = {"supervisor.django": "supervisor.django.Backend", "django_tasks_db": "django_tasks_db.DatabaseBackend"}

SECRET_KEY = "bench"
USE_TZ = True
INSTALLED_APPS = [_APP, *([] if find_spec("django.tasks") else ["django_tasks"])]
TASKS = {"default": {"BACKEND": _BACKENDS[_APP]}}
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "CONN_MAX_AGE": 0 if "BENCH_DEFAULT_CONNECTIONS" in os.environ else None,
        **{
            "NAME" if name == "dbname" else name.upper(): value
            for name, value in conninfo_to_dict(os.environ["BENCH_DATABASE"]).items()
        },
    }
}
