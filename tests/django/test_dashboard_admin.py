"""The dashboard and the project's admin: which site guards it, what the history records, and the links between them."""

import html
import re
from types import ModuleType
from urllib.parse import urlencode

import pytest
from django.contrib import admin
from django.contrib.admin.models import LogEntry
from django.contrib.auth.models import User
from django.core.exceptions import PermissionDenied
from django.db import connection, transaction
from django.test import Client, modify_settings, override_settings
from django.urls import include, path
from django.utils.deprecation import MiddlewareMixin
from structlog.testing import capture_logs

from supervisor import enqueue, schedules
from supervisor.dashboard.render import as_call
from supervisor.django.admin import JobAdmin, QueueAdmin, ScheduleAdmin
from supervisor.django.models import Job, Queue, Schedule
from tests.django.admin_site import serving


class AsksInHasPermission(admin.AdminSite):
    def has_permission(self, request):
        return super().has_permission(request) and "x-second-factor" in request.headers


class AsksInAdminView(admin.AdminSite):
    def admin_view(self, view, cacheable=False):
        inner = super().admin_view(view, cacheable)

        def guarded(request, *args, **kwargs):
            if "x-second-factor" not in request.headers:
                raise PermissionDenied
            return inner(request, *args, **kwargs)

        return guarded


SECOND_FACTOR = {"x-second-factor": "1"}


@pytest.fixture
def ann(site):
    client = Client()
    client.force_login(User.objects.create_superuser("ann"))
    with serving(admin.site):
        yield client


def send(client, page, headers=None, **form):
    token = re.search(r'name="form_token" value="(\w+)"', client.get("/jobs/jobs", headers=SECOND_FACTOR).text)[1]
    body = urlencode({**form, "form_token": token}, doseq=True)
    return client.post(f"/jobs/{page}", body, "application/x-www-form-urlencoded", headers=headers)


def history():
    entries = LogEntry.objects.order_by("pk")
    return [(entry.user.username, entry.object_repr, entry.get_change_message()) for entry in entries]


@pytest.mark.parametrize("name", ["admin", "strict"])
@pytest.mark.parametrize("site_class", [AsksInHasPermission, AsksInAdminView])
def test_the_only_site_of_a_project_guards_the_dashboard(ann, db, site_class, name):
    job = enqueue(connection, "mail").id
    with serving(site_class(name=name)):
        for refusal in (ann.get(f"/jobs/jobs/{job}"), send(ann, "jobs/order", order="cancel", id=job)):
            assert (refusal.status_code, '{"site": ...}' in refusal.text) == (403, True)
        assert db.statuses() == {"queued": 1}
        assert Client().get("/jobs/")["location"].startswith("/office/0/login/")

        assert send(ann, "jobs/order", SECOND_FACTOR, order="cancel", id=job).status_code == 303
        assert db.statuses() == {"cancelled": 1}
        assert 'href="/office/0/">Back to the admin' in ann.get("/jobs/", headers=SECOND_FACTOR).text


def test_a_more_lenient_site_admits_no_more_users(ann):
    lenient = type("Lenient", (admin.AdminSite,), {"has_permission": lambda *_: True})()
    User.objects.update(is_staff=False)
    with serving(lenient):
        assert ann.get("/jobs/").status_code == 302


def test_every_site_that_is_served_is_asked_unless_one_is_given(ann):
    strict = [AsksInHasPermission(name="one"), AsksInAdminView(name="two")]
    for sites in ([strict[0], admin.site], [admin.site, strict[1]], strict):
        with serving(*sites):
            assert [ann.get("/jobs/", headers=headers).status_code for headers in ({}, SECOND_FACTOR)] == [403, 200]
    with serving(*strict, site=admin.site):
        assert ann.get("/jobs/").status_code == 200
    with serving():
        assert "Back to the admin" not in ann.get("/jobs/").text


def on_strict_host(get_response):
    urls = ModuleType("urls")
    urls.urlpatterns = [path("jobs/", include("supervisor.django.urls")), path("", AsksInHasPermission().urls)]

    def middleware(request):
        request.urlconf = urls
        return get_response(request)

    return middleware


def test_the_sites_in_the_urls_that_a_middleware_chooses_are_asked_too(ann):
    with modify_settings(MIDDLEWARE={"prepend": f"{__name__}.on_strict_host"}):
        assert [ann.get("/jobs/", headers=headers).status_code for headers in ({}, SECOND_FACTOR)] == [403, 200]


def test_a_site_without_a_reachable_login_page_refuses(ann):
    urls = ModuleType("urls")
    office = include(([path("", AsksInHasPermission(name="strict").urls)], "office"))
    urls.urlpatterns = [path("jobs/", include("supervisor.django.urls")), path("office/", office)]
    with override_settings(ROOT_URLCONF=urls):
        assert [client.get("/jobs/").status_code for client in (ann, Client())] == [403, 403]
        assert ann.get("/jobs/", headers=SECOND_FACTOR).status_code == 200
    with serving():
        assert Client().get("/jobs/").status_code == 403


class AddsToContext(MiddlewareMixin):
    def process_template_response(self, request, response):
        response.context_data["brand"] = "shop"
        return response


def test_the_style_sheet_passes_a_middleware_that_adds_to_the_context(ann):
    with modify_settings(MIDDLEWARE={"append": f"{__name__}.AddsToContext"}):
        assert "#job-filter" in ann.get("/office/0/supervisor/job/style.css").text


def atomic_with_unsaved_user(get_response):
    def middleware(request):
        request.user = User(pk=999, username="remote", is_staff=True, is_superuser=True)
        with transaction.atomic():
            return get_response(request)

    return middleware


def test_an_entry_that_a_foreign_key_refuses_does_not_fail_the_transaction_of_a_middleware(ann, db):
    job = enqueue(connection, "mail").id
    with modify_settings(MIDDLEWARE={"append": f"{__name__}.atomic_with_unsaved_user"}):
        assert send(ann, "jobs/order", order="cancel", id=job).status_code == 303
    assert (db.statuses(), history()) == ({"cancelled": 1}, [])


def test_the_history_has_each_object_that_an_action_has_changed(ann):
    job, other = (enqueue(connection, "mail").id for _ in range(2))
    schedules.add_schedule(connection, "nightly", "mail", cron="0 3 * * *")

    send(ann, "jobs/order", order="cancel", id=job)
    send(ann, "jobs/order", order="retry", id=[job, other, 999])
    send(ann, "jobs/order", order="retry", id=other)
    send(ann, "queues/order", order="pause", queue="default")
    send(ann, "queues/order", order="limit", queue="default", max_running="many")
    send(ann, "kinds/order", order="pause_kind", kind="mail")
    send(ann, "schedules/order", order="pause", name="nightly")

    assert history() == [
        ("ann", f"job {job}", "In the dashboard: cancel."),
        ("ann", f"job {job}", "In the dashboard: retry."),
        ("ann", "queue default", "In the dashboard: pause."),
        ("ann", "kind mail", "In the dashboard: pause kind."),
        ("ann", "schedule nightly", "In the dashboard: pause schedule."),
    ]
    assert "In the dashboard: retry." in ann.get(f"/office/0/supervisor/job/{job}/history/").text
    assert "kind mail" in ann.get("/office/0/").text


def test_the_history_has_the_new_values_and_no_action_that_changed_nothing(ann, db):
    job = enqueue(connection, "undeclared", {"to": "secret"}).id

    for _ in range(2):
        send(ann, "queues/order", order="pause", queue="default")
        send(ann, "queues/order", order="limit", queue="default", max_running=3, rate="10 / s")
        send(ann, "kinds/order", order="pause_kind", kind="undeclared")
        send(ann, "jobs/order", order="correct", id=job, arguments='{"to": "new secret"}', to_priority=4)
        send(ann, "needs/order", order="open_need", need="stripe")

    assert history() == [
        ("ann", "queue default", "In the dashboard: pause."),
        ("ann", "queue default", "In the dashboard: limit (max running: 3; rate: 10/s)."),
        ("ann", "kind undeclared", "In the dashboard: pause kind."),
        ("ann", f"job {job}", "In the dashboard: correct (arguments: to; priority: 4)."),
    ]
    assert "Unknown content" not in ann.get("/office/0/").text


def test_an_action_of_the_admin_names_its_user_in_the_history_of_the_job(ann, db):
    job = enqueue(connection, "mail").id

    for action in ("_cancel", "_retry"):
        ann.post(f"/office/0/supervisor/job/{job}/change/", {action: "1"})

    assert db.statuses() == {"queued": 1}
    assert db.value("select jsonb_path_query_array(errors, '$[*].who') from supervisor.job") == ["ann", "ann"]


def test_a_bulk_action_adds_a_bounded_number_of_entries(ann, db, monkeypatch):
    monkeypatch.setattr("supervisor.django.dashboard_history.MAX_ENTRIES", 2)
    ids = [enqueue(connection, "mail").id for _ in range(5)]

    send(ann, ann.get("/jobs/jobs/all.json?order=cancel&kind=mail").json()["next"][1:])

    assert db.statuses() == {"cancelled": 5}
    assert [title for _, title, _ in history()] == [f"job {ids[0]}", f"job {ids[1]}", "3 more jobs"]


def test_an_action_succeeds_and_is_logged_if_the_history_cannot_be_written(ann, db):
    job = enqueue(connection, "mail").id
    with connection.cursor() as cursor:
        cursor.execute("drop table django_admin_log")

    with capture_logs() as lines:
        assert send(ann, "jobs/order", order="cancel", id=job).status_code == 303

    assert db.statuses() == {"cancelled": 1}
    assert [(line["event"], line.get("user")) for line in lines] == [
        ("dashboard.order", "ann"),
        ("dashboard.not_recorded", None),
    ]


def test_the_page_of_a_task_shows_its_call(ann):
    job = enqueue(connection, "shop.tasks.receipt", {"args": [122], "kwargs": {"note": "<b>"}}).id
    page = ann.get(f"/jobs/jobs/{job}").text
    assert html.unescape(re.search(r'<pre class="json"[^>]*>([^<]*)</pre>', page)[1]) == 'receipt(122, note="<b>")'


@pytest.mark.parametrize(
    "payload",
    [
        [1],
        {"args": [1]},
        {"args": [], "kwargs": {}, "celery": {}},
        {"args": "1", "kwargs": {}},
        {"args": [], "kwargs": {"a=1, b": 2}},
        {"args": ["x" * 300], "kwargs": {}},
    ],
)
def test_a_payload_that_is_no_short_call_stays_json(payload):
    assert as_call(payload, "mail") is None


def test_the_pages_work_on_another_site_and_have_no_inline_style(ann):
    job = enqueue(connection, "mail").id
    other = admin.AdminSite(name="other")
    for model, model_admin in ((Job, JobAdmin), (Queue, QueueAdmin), (Schedule, ScheduleAdmin)):
        other.register(model, model_admin)
    sheet = "/office/1/supervisor/job/style.css"

    with serving(admin.site, other):
        for page in ("job/", f"job/{job}/change/", "queue/", "schedule/"):
            response = ann.get(f"/office/1/supervisor/{page}")
            assert response.status_code == 200
            assert not re.search(r"<style|\sstyle=|/office/0/", response.text), page
            assert sheet in response.text
        assert (ann.get(sheet)["content-type"], "#job-filter" in ann.get(sheet).text) == ("text/css", True)


def test_a_projects_own_model_admin_keeps_the_styles(ann):
    other = admin.AdminSite(name="other")
    other.register(Job)
    with serving(other):
        assert "#result_list" in ann.get("/office/0/supervisor/job/").text


def test_the_id_of_a_result_opens_its_job(ann, db):
    job = enqueue(connection, "mail").id
    result_id = f"{job}-{'9f' * 12}"

    assert ann.get(f"/office/0/supervisor/job/{result_id}/change/").context_data["original"].pk == job
    assert ann.get("/jobs/jobs/open", {"id": result_id})["location"] == f"/jobs/jobs/{job}"
    assert ann.get("/jobs/jobs/open", {"id": f"eu:{result_id}"}).status_code == 400
