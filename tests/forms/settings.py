"""The Django settings of the cells that need Django."""

import os

import django
from psycopg.conninfo import conninfo_to_dict

_url = conninfo_to_dict(os.environ["FORMS_DATABASE_URL"])
_NAMES = {"NAME": "dbname", "USER": "user", "PASSWORD": "password", "HOST": "host", "PORT": "port"}

SECRET_KEY = "forms"
USE_TZ = True
DATABASES = {
    "default": {"ENGINE": "django.db.backends.postgresql", **{key: _url[name] for key, name in _NAMES.items()}}
}
INSTALLED_APPS = ["supervisor.django", *(["django_tasks"] if django.VERSION < (6,) else [])]
TASKS = {"default": {"BACKEND": "supervisor.django.Backend", "QUEUES": []}}
