from django.contrib import admin
from django.urls import include, path

from shop.views import orders

urlpatterns = [
    path("admin/", admin.site.urls),
    path("jobs/", include("supervisor.django.urls")),
    path("orders", orders),
]
