"""The viewer in a real browser: planted markup stays text, the keyboard works, and a search goes on by itself."""

from __future__ import annotations

import re
import shutil

import pytest

from rayflow.viewer import paging
from tests.report.devtools import NAMES
from tests.viewer import example
from tests.viewer.example import key

playwright = pytest.importorskip("playwright.sync_api")
expect = playwright.expect
pytestmark = pytest.mark.browser
_PATIENCE_MS = 120_000


@pytest.fixture(scope="module")
def browser():
    program = next((path for name in NAMES if (path := shutil.which(name))), None)
    if program is None:
        pytest.skip(f"no Chromium on this machine: none of {', '.join(NAMES)} is installed")
    expect.set_options(timeout=_PATIENCE_MS)
    with playwright.sync_playwright() as driver:
        yield driver.chromium.launch(executable_path=program, args=["--disable-gpu"])


@pytest.fixture
def visit(browser):
    """Opens a site's printed address. It must end without a script's error, a violation, or a request to elsewhere."""
    wrong, pages = [], []

    def visit(site):
        pages.append(page := browser.new_page(base_url=site.url))
        page.set_default_timeout(_PATIENCE_MS)
        page.on("pageerror", lambda error: wrong.append(error))
        page.on("console", lambda message: message.type == "error" and wrong.append(message.text))
        page.on(
            "request",
            lambda request: request.url.startswith((site.url, "data:")) or wrong.append(request.url),
        )
        page.goto(site.printed)
        return page

    yield visit
    for page in pages:
        page.close()
    assert wrong == []


@pytest.fixture
def page(visit, site):
    return visit(site)


def ids(page) -> list[str]:
    return page.locator("article").evaluate_all("all => all.map(each => each.dataset.id)")


def test_planted_markup_stays_text(page, monkeypatch):
    monkeypatch.setattr(paging, "SEARCH_SECONDS", 0.0)  # so that the script inserts the prompt
    page.goto("/whole/?q=<script>&full=1")
    expect(page.locator(".prompt .text").first).to_have_text(example.HOSTILE.replace("\x1b", "U+001B"))
    expect(page).to_have_url(re.compile(f"prompt={key(example.PLANTED)}"))
    assert page.locator("body script, body img").count() == 0 and page.title().endswith("rayflow view")
    assert set(page.locator("mark").all_text_contents()) == {"<script>"}


@pytest.mark.slow
def test_the_keyboard_leads_to_a_prompt_and_back(page):
    page.goto("/whole/?n=9")
    for name in ("j", "j", "Enter"):
        page.keyboard.press(name)
    page.wait_for_url(re.compile(f"prompt={key(example.LONG)}"))
    assert page.locator(".clamped").count() == 2
    page.keyboard.press("e")
    assert page.locator(".clamped").count() == 0
    page.keyboard.press("t")
    page.keyboard.press("n")
    page.wait_for_url(re.compile(f"prompt={key(example.LONG + 1)}"))
    assert page.evaluate("getComputedStyle(document.body).backgroundColor") == "rgb(16, 19, 23)"
    page.keyboard.press("Escape")
    page.wait_for_url("**/whole/?at=2.2")
    page.keyboard.press("/")
    page.keyboard.type("zebra\n")
    expect(page.locator("mark")).to_have_text("ZEBRA")


@pytest.mark.slow
def test_a_search_fills_its_page_by_itself_in_both_directions(page, monkeypatch):
    monkeypatch.setattr(paging, "SEARCH_SECONDS", 0.0)
    every = [key(number) for number in range(0, example.NUM_PROMPTS, 3)]
    page.goto("/whole/?limit=5&source=it's+maths")
    for link, expected in ((None, every[:5]), ("#next", every[5:10]), ("#previous", every[:5])):
        if link:
            with page.expect_navigation():
                page.click(link)
        expect(page.locator("#more[data-url]")).to_have_count(0)
        assert ids(page) == expected


@pytest.mark.long
def test_a_script_in_a_stored_report_does_not_run(browser, tmp_path, serve):
    run = example.write_run(tmp_path / "run")
    (run / "report.html").write_text("<title>text</title><script>document.title = 'ran'</script>")
    with browser.new_page() as page:
        page.goto(serve(run).printed + "&part=report")
        assert page.title() == "text"
