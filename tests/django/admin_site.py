"""Django's admin site with the dashboard, and a member of the staff who uses it."""

from types import ModuleType
from typing import Any

import pytest
from django.contrib.auth.models import Permission, User
from django.test import Client, override_settings
from django.test.utils import setup_test_environment, teardown_test_environment
from django.urls import include, path

EVIL = "<script>alert(1)</script>"


@pytest.fixture
def browser(site: Any) -> Any:
    """Logs in as a member of the staff with these permissions."""
    setup_test_environment()

    def log_in(*permissions: str) -> Client:
        user = User.objects.create_user(f"user {len(permissions)}", is_staff=True)
        user.user_permissions.set(Permission.objects.filter(codename__in=permissions))
        client = Client()
        client.force_login(user)
        return client

    yield log_in
    teardown_test_environment()


def told(client: Client, page: str, **form: object) -> list[str]:
    """What the page says after this form was sent."""
    answer = client.post(f"/admin/supervisor/{page}", form, follow=True)
    assert answer.status_code == 200, answer.content
    return [str(message) for message in answer.context["messages"]]


def serving(*sites, **arguments):
    """The settings of a project with the dashboard, and with the first site at /office/0/."""
    urls = ModuleType("urls")
    office = [path(f"{number}/", site.urls) for number, site in enumerate(sites)]
    urls.urlpatterns = [path("jobs/", include("supervisor.django.urls"), arguments), path("office/", include(office))]
    return override_settings(ROOT_URLCONF=urls)
