"""A refresh shows the new page, and keeps focus, selection, scroll positions, open details and moved rows."""

import random

import pytest
from selenium.webdriver.common.keys import Keys

from tests.support.jobs import enqueue
from tests.support.schedules import declare, entry

SET_UP = """
return import('/static/update.js').then(({update}) => {
  document.querySelector('main').innerHTML = '<div id="part"></div>';
  window.$ = (selector) => part.querySelector(selector);
  window.show = (html) => {
    const fetched = new DOMParser().parseFromString(`<div id="part">${html}</div>`, 'text/html').body.firstChild;
    update(part, fetched);
    return part.isEqualNode(fetched);
  };
});
"""


@pytest.fixture
def show(dashboard, browser):
    """Updates a part of a page to the given HTML, and returns whether the part now equals that HTML."""
    browser.open(dashboard().address)
    browser.script(SET_UP)
    yield lambda html: browser.script("return show(arguments[0])", html)
    browser.quiet()


def test_a_row_that_moves_on_a_live_page_keeps_the_focus(db, dashboard, browser):
    declare(db, entry("a", "k"), entry("b", "k"))
    browser.open(f"{dashboard().address}/schedules")
    link = browser.one("tbody tr:last-child a")
    browser.script("arguments[0].focus()", link)

    declare(db, entry("b", "k"))  # a retired schedule is listed last

    browser.wait_text("retired", "tbody tr:last-child", 30)
    assert browser.driver.switch_to.active_element == link == browser.one("tbody tr:first-child a")
    browser.quiet()


def test_a_selection_that_reaches_into_a_live_part_survives(db, dashboard, browser):
    """A selection that begins inside the part would pause the refreshes."""
    [first] = enqueue(db, "t.noop", delay=3600)
    browser.open(f"{dashboard().address}/jobs")
    browser.script(
        "window.end = arguments[1].firstChild; getSelection().setBaseAndExtent(arguments[0], 0, end, 1)",
        browser.one("h1"),
        browser.one(f"#job-{first} a"),
    )

    [second] = enqueue(db, "t.noop", delay=3600)

    browser.one(f"#job-{second}", 30)
    assert browser.script("return [getSelection().focusNode === end, getSelection().focusOffset]") == [True, 1]


def test_moved_rows_keep_their_details_scroll_position_and_focus(show, browser):
    def table(names):
        details = "<details><summary>error</summary><pre tabindex=0>" + "line\n" * 50 + "</pre></details>"
        rows = "\n".join(f"<tr id={name}><td>{names}</td><td>{details}</td></tr>" for name in names)
        return f"<div><table>{rows}</table></div>"

    show(table("abc"))
    browser.script("document.styleSheets[0].insertRule('#part pre { height: 50px; overflow: auto }')")
    browser.one("#c summary").click()
    error = browser.one("#c pre")
    browser.script("arguments[0].focus(); arguments[0].scrollTop = 120", error)

    for notice, names in (("", "cab"), ("<div>notice</div>", "dbac"), ("", "cd")):
        show(notice + table(names))

        assert [row.get_attribute("id") for row in browser.all("#part tr")] == list(names)
        assert browser.text("#c td") == names
        assert browser.all("#part [open] pre") == [error] == [browser.driver.switch_to.active_element]
        assert error.get_property("scrollTop") == 120


def test_an_update_respects_what_the_user_has_done(show, browser):
    show("<p>old</p> <p>selected</p> <details open><summary>log</summary>1</details>")
    browser.script("$('details').open = false; getSelection().selectAllChildren($('p + p'))")
    show("<p>selected</p> <details open><summary>log</summary>2</details>")
    assert browser.script("return [String(getSelection()), $('details').open]") == ["selected", False]

    form = "<form><input name=id value={0}><textarea>{0}</textarea><select><option>h<option>d</select></form>"
    show(form.format(1))
    for field in browser.all("#part input, #part textarea"):
        field.send_keys("x", Keys.BACKSPACE)
    browser.one("#part select").send_keys("d")
    show(form.format(2))
    assert [field.get_property("value") for field in browser.all("#part form > *")] == ["2", "2", "d"]

    show("<button name=order value=cancel>Cancel</button>")
    browser.script("$('button').focus()")
    show("<button name=order value=delete>Delete</button>")
    assert browser.driver.switch_to.active_element.tag_name == "body", "Enter would send another command"


def test_any_part_can_be_updated_to_any_other(show, browser):
    chance = random.Random(1)

    def html(depth):
        if not depth:
            return chance.choice(["", " ", "&lt;b>", "<!-- note -->", "<svg viewBox='0 0 1 1'><rect/></svg>", "<svg/>"])
        tags = chance.choices(["div", "span"], k=chance.randrange(5))
        attributes = ["", "", "id=a", "id=b", "class=a", "class=b hidden"]
        return "".join(f"{html(0)}<{tag} {chance.choice(attributes)}>{html(depth - 1)}</{tag}>" for tag in tags)

    assert browser.script("return arguments[0].filter((html) => !show(html))", [html(3) for _ in range(300)]) == []
