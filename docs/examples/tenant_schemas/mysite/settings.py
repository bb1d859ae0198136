import importlib.util
import os

SECRET_KEY = "only for this example"  # noqa: S105
USE_TZ = True

PREFIX = os.environ.get("DATABASE_PREFIX", "shop")  # PGHOST, PGPORT, PGUSER and PGPASSWORD choose the server
DATABASES = {"default": {"ENGINE": "django_tenants.postgresql_backend", "NAME": f"{PREFIX}_default"}}
DATABASE_ROUTERS = ["django_tenants.routers.TenantSyncRouter"]
TENANT_MODEL, TENANT_DOMAIN_MODEL = "customers.Customer", "customers.Domain"

SHARED_APPS = ["django_tenants", "django.contrib.contenttypes", "customers", "supervisor.django"]  # a shared queue
if importlib.util.find_spec("django.tasks") is None:  # before Django 6
    SHARED_APPS.append("django_tasks")
TENANT_APPS = ["shop"]
INSTALLED_APPS = SHARED_APPS + TENANT_APPS

TASKS = {"default": {"BACKEND": "supervisor.django.Backend"}}
