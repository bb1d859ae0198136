"""The settings during the migration: both backends are installed, and new tasks go to pg-supervisor."""

import importlib.util

SECRET_KEY = "only for this example"  # noqa: S105
USE_TZ = True
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "shop"}}

INSTALLED_APPS = [
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "supervisor.django",
    "django_tasks_db",  # until its table is empty
    "shop",
]
if importlib.util.find_spec("django.tasks") is None:  # before Django 6
    INSTALLED_APPS.append("django_tasks")

TASKS = {
    "default": {"BACKEND": "supervisor.django.Backend"},  # before: django_tasks_db.DatabaseBackend
}
