import importlib.util
import os

SECRET_KEY = "only for this example"  # noqa: S105
USE_TZ = True

PREFIX = os.environ.get("DATABASE_PREFIX", "shop")  # PGHOST, PGPORT, PGUSER and PGPASSWORD choose the server
DATABASES = {
    alias: {"ENGINE": "django.db.backends.postgresql", "NAME": f"{PREFIX}_{alias}"}
    for alias in ("default", "acme", "globex")
}
DATABASE_ROUTERS = ["mysite.tenants.Router"]

INSTALLED_APPS = ["supervisor.django", "shop"]
if importlib.util.find_spec("django.tasks") is None:  # before Django 6
    INSTALLED_APPS.append("django_tasks")

TASKS = {"default": {"BACKEND": "supervisor.django.Backend"}}
