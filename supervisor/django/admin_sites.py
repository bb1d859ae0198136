"""Finds the admin sites and the dashboards that a project's URLs serve.

Elsewhere: asking a site whether it admits a user (dashboard_view.py); the warning about several sites (checks.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Any

from django.contrib.admin import AdminSite
from django.urls import URLResolver, get_resolver


def sites_instead_of(default_site: AdminSite, urlconf: Any = None) -> list[AdminSite]:
    """The sites that the root URLs and *urlconf* serve. Empty if *default_site* is among them."""
    sites = dict.fromkeys([*_served_sites(get_resolver()), *_served_sites(get_resolver(urlconf))])
    return [] if any(default_site == site for site in sites) else list(sites)  # `admin.site` is a proxy


def has_dashboard_without_site() -> bool:
    """Whether the root URLs serve a dashboard that was given no `site`."""
    return any(
        getattr(view, "__module__", None) == "supervisor.django.dashboard_view" and "site" not in arguments
        for view, arguments in _views(get_resolver())
    )


@lru_cache(maxsize=64)
def _served_sites(resolver: URLResolver) -> list[AdminSite]:
    sites = (getattr(view, "admin_site", None) for view, _ in _views(resolver))  # AdminSite.get_urls sets it
    return list(dict.fromkeys(site for site in sites if isinstance(site, AdminSite)))


def _views(resolver: URLResolver, outer: Iterable[URLResolver] = ()) -> Iterator[tuple[object, set[str]]]:
    """Each view below *resolver*, with the names of the extra arguments that it gets."""
    resolvers = [*outer, resolver]
    arguments = {name for each in resolvers for name in each.default_kwargs}
    for pattern in resolver.url_patterns:
        if not isinstance(pattern, URLResolver):  # Django's own check reports an entry that is no pattern
            yield getattr(pattern, "callback", None), {*arguments, *getattr(pattern, "default_args", ())}
        elif pattern not in resolvers:  # URLs may include themselves
            yield from _views(pattern, resolvers)
