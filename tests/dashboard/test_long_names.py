"""The page Failures wraps a dotted name after a dot, and not within a word."""

from tests.support.browser import PHONE
from tests.support.jobs import dead

FAILURES = {
    "shop.tasks.send_monthly_invoice_reminder": "requests.exceptions.ConnectionError: payments.internal.example.com",
    "billing.subscriptions.ReconcileSubscriptions": "ImportError: shop.payments.providers.stripe.webhooks.invoice.paid",
    "trip.reservation": "supervisor.errors.JobsFailed: a job of travel.bookings.accommodation.reserve has failed",
}
BROKEN_WORDS = """
const texts = document.createTreeWalker(document.querySelector("#failures tbody"), NodeFilter.SHOW_TEXT);
const broken = [];
while (texts.nextNode()) {
  for (const word of texts.currentNode.data.matchAll(/[a-z]+/gi)) {
    const range = document.createRange();
    range.setStart(texts.currentNode, word.index);
    range.setEnd(texts.currentNode, word.index + word[0].length);
    if (range.getClientRects().length > 1) broken.push(word[0]);
  }
}
return broken;
"""


def test_no_word_is_broken_at_any_width(db, dashboard, browser):
    for kind, error in FAILURES.items():
        job_id, _ = dead(db, kind)
        db.execute(
            "select supervisor.note_failures(%s::bigint[], %s::text[], %s::text[], true)", [[job_id], [kind], [error]]
        )
    page = dashboard()
    for width in (PHONE[0], 800, 1100, 1280):
        browser.size(width, 800)
        browser.open(f"{page.address}/failures")
        browser.screenshot(f"long-names-{width}")
        assert all(error.split()[-1] in browser.text("#failures") for error in FAILURES.values())
        assert browser.script(BROKEN_WORDS) == [], width
        assert browser.script("return document.documentElement.scrollWidth <= window.innerWidth"), width
        assert browser.script("return failures.scrollWidth <= failures.clientWidth"), f"hidden buttons at {width}"
