"""The dashboard, behind the login of Django's admin: `path("jobs/", include("supervisor.django.urls"))`."""

from django.urls import path

from supervisor.django.dashboard_view import dashboard

app_name = "supervisor"
urlpatterns = [path("", dashboard, name="dashboard"), path("<path:page>", dashboard, name="dashboard")]
