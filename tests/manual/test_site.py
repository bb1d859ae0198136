"""The site shows what GitHub shows, can be searched, needs no other host, and is not built with a dead link."""

import re
import subprocess
import threading
from collections.abc import Iterator
from functools import partial
from html.parser import HTMLParser
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
from selenium.webdriver.remote.webelement import WebElement

from manual.pages import INDEX, README, ROOT, all_pages, anchors
from manual.pages import address as page_address
from manual.site import DeadLink, build
from manual.site.dialect import GITHUB
from manual.site.search import vocabulary
from tests.manual.questions import HELD_OUT, TUNING
from tests.support.browser import PHONE, Browser, started

PAGES = {"index": README, "pages": INDEX} | {
    page_address(page).removesuffix(".md").replace("/", "-"): page for page in all_pages() if page != INDEX
}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Path:
    target = tmp_path_factory.mktemp("manual") / "site"
    build(ROOT, target)
    return target


class Outline(HTMLParser):
    """The elements of a page that give it its form, and the letters between them."""

    KEPT = re.compile(r"h\d|ul|ol|li|pre|table|tr|th|td|blockquote|a|em|strong|code|img")

    def __init__(self, html: str) -> None:
        super().__init__()
        self.text = ""
        self.feed(re.sub(r'<a class="headerlink".*?</a>|<a [^>]*></a>|<span class="filename">.*?</span>', "", html))

    def handle_starttag(self, tag: str, attrs: object) -> None:
        self.text += f"\n<{tag}>" if self.KEPT.fullmatch(tag) else ""

    def handle_endtag(self, tag: str) -> None:
        self.text += f"</{tag}>" if self.KEPT.fullmatch(tag) and tag != "img" else ""

    def handle_data(self, data: str) -> None:
        self.text += "".join(data.split())


def article(site: Path, name: str) -> str:
    return re.split(r"</?article[^>]*>", (site / f"{name}.html").read_text(encoding="utf-8"))[1]


@pytest.mark.slow
def test_each_page_has_the_form_and_the_anchors_that_github_gives_it(site: Path) -> None:
    for name, page in PAGES.items():
        text, html = page.read_text(encoding="utf-8"), article(site, name)
        assert Outline(html).text.splitlines() == Outline(GITHUB.render(text)).text.splitlines(), name
        assert re.findall(r'<h\d id="([^"]*)"', html) == anchors(text), name


@pytest.mark.slow
def test_each_link_and_picture_of_the_site_leads_to_a_file_in_it(site: Path) -> None:
    for page in set(site.glob("*.html")) - {site / "404.html"}:
        html = page.read_text(encoding="utf-8")
        loaded = re.findall(r'<(?:script|link|img|source)\b[^>]* (?:src|srcset|href)="([^"]*)"', html)
        linked = re.findall(r'<a\b[^>]* href="(?!https?:)([^"#]+)', html)
        assert [path for path in {*loaded, *linked} if not (site / path).exists()] == [], page.name


@pytest.mark.completeness
def test_the_files_for_models_have_every_page_and_its_whole_text(site: Path) -> None:
    listed = re.findall(r"(?m)^- \[.*?\]\((.*?)\)", (site / "llms.txt").read_text(encoding="utf-8"))
    assert {f"{name}.md" for name in PAGES} - set(listed) == {"pages.md"}
    whole = (site / "llms-full.txt").read_text(encoding="utf-8")
    assert [name for name in listed if (site / name).read_text(encoding="utf-8") not in whole] == []
    assert "\n#### `Job.step()`\n" in whole


def small_project(root: Path, link: str) -> Path:
    (root / "docs").mkdir()
    (root / "deploy").mkdir()
    (root / "deploy" / "unit.service").write_text("[Service]\n")
    (root / "README.md").write_text("# Home\n\nSee [one](docs/one.md#a--b-1).\n")
    (root / "docs" / "index.md").write_text("# All\n\n## Start\n\n* [Home](../README.md)\n* [One](one.md)\n")
    blocks = "```python orders.py fragment\nx = [0](1)\n```"
    (root / "docs" / "one.md").write_text(f"# One\n\n[There]({link})\n\n## A / B\n\n## A / B\n\n{blocks}\n")
    return root


@pytest.mark.slow
def test_files_outside_of_the_manual_come_along_and_a_block_shows_its_name(tmp_path: Path) -> None:
    site = tmp_path / "site"
    build(small_project(tmp_path, "../deploy"), site)
    assert 'href="file-deploy.html"' in article(site, "one")
    assert 'href="file-deploy-unit.service.html"' in article(site, "file-deploy")
    assert "[Service]" in article(site, "file-deploy-unit.service")
    assert re.search(r'<div class="[^"]*fragment[^"]*"><span class="filename">orders.py<', article(site, "one"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("link", "said"),
    [
        ("two.md", "docs/one.md links to two.md, which does not exist"),
        ("../deploy/gone.yaml", "docs/one.md links to ../deploy/gone.yaml, which does not exist"),
        ("#a--b-2", "anchor does not exist"),
        ("../README.md#gone", "anchor does not exist"),
    ],
)
def test_a_dead_link_fails_the_build(tmp_path: Path, link: str, said: str) -> None:
    with pytest.raises(DeadLink, match=said):
        build(small_project(tmp_path, link), tmp_path / "site")
    assert not (tmp_path / "site").exists()


def test_each_page_and_anchor_that_any_file_names_exists() -> None:
    """Errors, alerts, docstrings and deployment files send their readers to pages."""
    pattern = r"(^|[^[:alnum:]/_-]|\.\./)docs/(reference/)?[a-z-]+\.md(#[[:alnum:]_-]+)?"
    skipped = (":!tests/manual",)  # these tests quote dead paths
    lines = subprocess.check_output(["git", "grep", "-oIE", pattern, "--", *skipped], cwd=ROOT, text=True)
    named = set(re.findall(r"(?m)^(.*?):.*docs/([a-z/-]+\.md)#?(.*)$", lines))
    assert ("deploy/prometheus/supervisor.rules.yml", "operations.md") in {one[:2] for one in named}
    known = {page_address(page): {"", *anchors(page.read_text(encoding="utf-8"))} for page in all_pages()}
    assert sorted(one for one in named if one[2] not in known.get(one[1], ())) == []


@pytest.fixture(scope="module")
def address(site: Path) -> Iterator[str]:
    """The site, served below a path."""
    with ThreadingHTTPServer(("127.0.0.1", 0), partial(SimpleHTTPRequestHandler, directory=site.parent)) as server:
        threading.Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.server_port}/site/"
        server.shutdown()


@pytest.fixture(scope="module")
def chromium() -> Iterator[Browser]:
    with started() as browser:
        yield browser


IN_DIALOG = """
const inDialog = (selector) =>
  [...document.body.children].flatMap((one) => [...one.shadowRoot?.querySelectorAll(selector) ?? []]);
const results = () => inDialog("a[role=option]").map((link) => link.href);
"""
ASK = """
const [question, done] = arguments;
const until = async (test) => { while (!test()) await new Promise((go) => setTimeout(go, 10)); };
const type = (text) => {
  const [input] = inDialog("dialog[open] input");
  input.value = text;
  input.dispatchEvent(new Event("input", { bubbles: true }));
};
type("");
until(() => !results().length)
  .then(() => type(question))
  .then(() => until(() => results().length))
  .then(() => done(results()));
"""


def open_search(chromium: Browser, address: str) -> WebElement:
    """Open the search dialog of the site, and return its input field."""
    chromium.fresh()
    chromium.open(address)
    chromium.one(".md-search__button").click()
    return chromium.wait(
        lambda: chromium.script(IN_DIALOG + "return inDialog('dialog[open] input')"), 30, "the search"
    )[0]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "page"),
    [
        ("pgbouncer", "postgresql.html"),
        ("wait_for_first", "reference-api.html"),
        ("SUPERVISOR_LEASE_S", "reference-settings.html"),
    ],
)
def test_the_search_finds_a_page_without_another_host(chromium: Browser, address: str, words: str, page: str) -> None:
    open_search(chromium, address).send_keys(words)
    results = IN_DIALOG + "return results()"
    chromium.wait(lambda: any(one.startswith(address + page) for one in chromium.script(results)), 30, page)
    loaded = chromium.script("return performance.getEntriesByType('resource').map(one => one.name)")
    assert loaded
    assert [one for one in loaded if not one.startswith(address)] == []
    assert [line for line in chromium.log() if "Failed to load" in line] == []


MISTYPED = [
    ("kuberntes", {"kubernetes"}),
    ("pgboun", {"postgresql"}),
    ("<b>Debezium?! (*", {"outbox", "reference-outbox"}),
]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("questions", "least"), [(TUNING, 168), (HELD_OUT, 18), (MISTYPED, 3)], ids=["tuning", "held out", "mistyped"]
)
@pytest.mark.timeout(1800)  # the dialog draws the results of each question
def test_a_question_finds_its_page_among_the_first_three(chromium: Browser, address: str, questions, least) -> None:
    """The questions go through the dialog, which gives the search other locations than search.json has."""
    open_search(chromium, address)
    answers = [chromium.driver.execute_async_script(IN_DIALOG + ASK, question) for question, _ in questions]
    missed = {
        question: found[:3]
        for (question, pages), found in zip(questions, answers, strict=True)
        if not pages & {one.removeprefix(address).partition(".html")[0] for one in found[:3]}
    }
    print(f"{len(questions) - len(missed)} of {len(questions)}")
    assert len(questions) - len(missed) >= least, missed


@pytest.mark.slow
def test_the_vocabulary_of_the_search_names_places_that_exist(site: Path) -> None:
    known = vocabulary()
    for place in (*known["asked"], *known["ranks"], *known["reference"]):
        page, _, anchor = place.partition("#")
        assert anchor in ("", *anchors((site / f"{page}.md").read_text(encoding="utf-8"))), place


@pytest.mark.slow
@pytest.mark.parametrize("name", ["index", "workflows", "reference-settings"])
def test_a_page_fits_a_phone_and_follows_its_dark_mode(chromium: Browser, address: str, name: str) -> None:
    chromium.fresh()
    chromium.size(*PHONE)
    chromium.dark()
    chromium.open(f"{address}{name}.html")
    chromium.one("body[data-md-color-scheme=slate]")
    assert chromium.script("return document.documentElement.scrollWidth") <= PHONE[0]
