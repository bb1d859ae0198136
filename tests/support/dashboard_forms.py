"""A user of the dashboard without a browser, who sends only what the forms of its pages contain."""

import html
import re
from collections.abc import Callable
from dataclasses import dataclass, replace
from html.parser import HTMLParser
from typing import Any, Final, Self
from urllib.parse import urlencode

FORM_TYPE: Final = "application/x-www-form-urlencoded"


@dataclass(frozen=True)
class Form:
    """A form with one of its buttons pressed. `visible` names the fields that a user can edit."""

    action: str
    items: list[tuple[str, str]]
    visible: set[str]
    label: str = ""

    def filled(self, **values: Any) -> Self:
        """The form with other values. A list ticks checkboxes."""
        kept = [item for item in self.items if item[0] not in values]
        new = [
            (name, str(one)) for name, value in values.items() for one in (value if type(value) is list else [value])
        ]
        return replace(self, items=kept + new)

    def __getitem__(self, name: str) -> str:
        return dict(self.items)[name]


class _Forms(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.by_id: dict[str | None, Form] = {}
        self.buttons: list[tuple[Form, dict[str, Any], list[str]]] = []
        self._form: Form | None = None
        self._text: list[str] = []
        self._name = ""

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        given: dict[str, Any] = dict(attrs)
        if tag == "form" and given.get("method") == "post":
            self._form = self.by_id[given.get("id")] = Form(given.get("action", ""), [], set())
        owner = self.by_id.get(given["form"]) if "form" in given else self._form
        if tag == "button" and owner is not None:
            self._text = []
            self.buttons.append((owner, given, self._text))
        if tag == "input" and given.get("type") == "submit" and "value" in given and owner is not None:
            self.buttons.append((owner, given, [given["value"]]))
            return
        if self._form is None:
            return
        if tag in ("textarea", "select"):
            self._text, self._name = [], given.get("name", "")
        elif tag == "option" and ("selected" in given or self._name not in dict(self._form.items)):
            self._form.items[:] = [item for item in self._form.items if item[0] != self._name]
            self._form.items.append((self._name, given.get("value", "min")))
        elif tag == "input" and "name" in given and given.get("type") != "checkbox":
            self._form.items.append((given["name"], given.get("value") or ""))
            if given.get("type") != "hidden":
                self._form.visible.add(given["name"])

    def handle_data(self, data: str) -> None:
        self._text.append(data)

    def handle_endtag(self, tag: str) -> None:
        if tag == "textarea" and self._form is not None:
            self._form.items.append((self._name, "".join(self._text)))
            self._form.visible.add(self._name)
        if tag == "form":
            self._form = None
        self._text = []


def forms(page: str, label: str = "") -> list[Form]:
    """A form for each button of *page* whose text begins with *label*."""
    parser = _Forms()
    parser.feed(page)
    return [
        replace(form, label=text, items=form.items + ([(given["name"], given["value"])] if "name" in given else []))
        for form, given, parts in parser.buttons
        if (text := "".join(parts).strip()).startswith(label)
    ]


def form(page: str, label: str) -> Form:
    """The form of the button with this *label*, or else of the first one that begins with it."""
    found = forms(page, label)
    assert found, f"no button {label!r} in: {words(page)}"
    return next((one for one in found if one.label == label), found[0])


def words(page: str) -> str:
    """The text of the main part of *page*."""
    main = page.partition("<main")[2].partition("</main>")[0].partition(">")[2]
    return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", main.replace("<wbr>", ""))).split())


class Operator:
    """One browser window. *request* takes a method, an address and a form's fields, and follows no redirect."""

    def __init__(self, request: Callable[[str, str, list[tuple[str, str]]], Any], root: str = "") -> None:
        self._request, self.root = request, root

    def open(self, path: str) -> str:
        """The page at *path*."""
        response = self._request("GET", self.root + path, [])
        assert response.status_code == 200, words(response.text)
        return str(response.text)

    def send(self, filled: Form) -> Any:
        """The response to a form."""
        return self._request("POST", filled.action, filled.items)

    def follow(self, response: Any) -> str:
        """The page that a browser shows for *response*."""
        if response.status_code != 303:
            return str(response.text)
        return self.open(response.headers["location"].removeprefix(self.root))

    def press(self, page: str, label: str, **values: Any) -> str:
        """Fill in a form of *page*, press its button, and return the next page."""
        return self.follow(self.send(form(page, label).filled(**values)))


def requests_of(client: Any) -> Callable[[str, str, list[tuple[str, str]]], Any]:
    """What an Operator needs of an httpx client."""
    headers = {"content-type": FORM_TYPE}
    return lambda method, url, items: client.request(method, url, content=urlencode(items), headers=headers)


def operator_of(dashboard: Any) -> Operator:
    """An operator of a dashboard that needs no login."""
    return Operator(requests_of(dashboard.client))
