"""Tells whether a project may serve other URLs than ROOT_URLCONF, by setting `request.urlconf`.

Always true: the answer depends only on the settings and on the source of the middleware, so it is the same in every
process, whichever requests that has served. Those URLs are never imported, because that could change the root URLs.

Elsewhere: the admin sites in these URLs (admin_sites.py).
"""

from __future__ import annotations

import ast
import inspect
import sys
from collections.abc import Iterator, Mapping
from functools import cache
from typing import Any, Final

from django.conf import settings
from django.utils.module_loading import import_string

_FOLLOW_SETTINGS: Final = ("builtins", "django", "django_hosts", "django_tenants")
"""The packages whose middleware chooses no URLs, or only those that the settings name."""


def may_serve_other_urls() -> bool:
    """Whether a setting names other URLs, or a middleware chooses some that no setting names."""
    names = _in_settings({name: getattr(settings, name) for name in dir(settings) if _may_name_urls(name)})
    if getattr(settings, "ROOT_HOSTCONF", None) or any(name != settings.ROOT_URLCONF for name in names):
        return True
    try:
        chosen = [value for module in _middleware_modules() for value in _assigned_to_urlconf(module)]
    except Exception:  # a command may lack what a middleware needs; the system check reports the doubt
        return True
    return not all(map(_is_root_or_setting, chosen))


def _is_root_or_setting(value: ast.expr) -> bool:
    if isinstance(value, ast.Constant):
        return value.value in (None, settings.ROOT_URLCONF)
    return isinstance(value, ast.Attribute) and "URLCONF" in value.attr


def _may_name_urls(setting: str) -> bool:
    return "URLCONF" in setting or setting == "TENANT_TYPES"  # each type of django-tenants has a URLCONF


def _in_settings(value: Any, is_urlconf: bool = False) -> Iterator[str]:
    if isinstance(value, Mapping):
        for key, inner in value.items():
            yield from _in_settings(inner, is_urlconf or "URLCONF" in str(key))
    elif is_urlconf and value and isinstance(value, str):
        yield value


def _middleware_modules() -> set[str]:
    factories = map(import_string, settings.MIDDLEWARE)
    modules = {each.__module__ for factory in factories for each in getattr(factory, "__mro__", [factory])}
    return {module for module in modules if module.partition(".")[0] not in _FOLLOW_SETTINGS}


@cache
def _assigned_to_urlconf(module: str) -> list[ast.expr]:
    try:
        source = inspect.getsource(sys.modules[module])
    except (OSError, TypeError):  # a compiled module, such as that of an agent for monitoring
        return []
    return [
        node.value
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Assign)
        and any(isinstance(target, ast.Attribute) and target.attr == "urlconf" for target in node.targets)
    ]
