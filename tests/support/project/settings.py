"""The settings. The database is that of EFFECTS_DATABASE_URL; tests in their own process set it themselves."""

import os
from importlib.util import find_spec

from psycopg.conninfo import conninfo_to_dict

_at = conninfo_to_dict(os.environ.get("EFFECTS_DATABASE_URL", ""))

DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": _at.get("host", ""),
        "PORT": _at.get("port", ""),
        "USER": _at.get("user", ""),
        "PASSWORD": _at.get("password", ""),
        "NAME": _at.get("dbname", ""),
        "CONN_MAX_AGE": int(os.environ.get("ORM_MAX_AGE", "0")),
        "OPTIONS": {
            "application_name": "orm",
            **(
                {"pool": {"min_size": 1, "max_size": int(size), "timeout": 2}}
                if (size := os.environ.get("ORM_POOL"))
                else {}
            ),
        },
    },
    "lite": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
}
INSTALLED_APPS = [
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.messages",
    "django.contrib.sessions",
    "django.contrib.staticfiles",
    "supervisor.django",
    "tests.support.project",
    *(["django_tasks"] if find_spec("django.tasks") is None else []),
]
TASKS = {"default": {"BACKEND": "supervisor.django.Backend", "QUEUES": []}}
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
            ]
        },
    }
]
ROOT_URLCONF = "tests.support.django_urls"
STATIC_URL = "static/"
ALLOWED_HOSTS = ["*"]
SECRET_KEY = "of the tests"
USE_TZ = True
TIME_ZONE = "UTC"
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]  # a quick one
