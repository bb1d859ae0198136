"""The settings for the ways that are Django tasks: those of the test project, without its own tasks."""

from tests.support.project import settings

DATABASES = {"default": settings.DATABASES["default"]}
INSTALLED_APPS = [app for app in settings.INSTALLED_APPS if app in ("supervisor.django", "django_tasks")]
TASKS = settings.TASKS
