"""Fixtures: a real browser, and the pages of the console in it."""

from __future__ import annotations

import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from selenium import webdriver
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By
from selenium.webdriver.support.select import Select

OPTIONS = [
    "--headless=new",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]


class Page:
    """A page of the console."""

    def __init__(self, browser, until, url):
        self.browser, self.until = browser, until
        browser.get(url)

    def enter(self, credential):
        script = "arguments[0].value = arguments[1]; arguments[0].dispatchEvent(new Event('input'))"
        self.browser.execute_script(script, self.find("#credential"), credential)

    def log_in(self):
        """Enter the key from the file that the page names."""
        named = self.shows("#tables, #login span", "Enter the key from (.*) to see")
        self.enter(Path(named[1]).read_text())

    def refresh(self):
        self.browser.refresh()
        self.log_in()

    def find(self, selector):
        return self.browser.find_element(By.CSS_SELECTOR, selector)

    def texts(self, selector):
        script = "return [...document.querySelectorAll(arguments[0])].map(it => it.textContent)"
        return self.browser.execute_script(script, selector)

    def text(self, selector):
        return "\n".join(self.texts(selector)).strip()

    def shows(self, selector, pattern):
        """Wait until the text of these elements matches."""
        try:
            return self.until(lambda: re.search(pattern, self.text(selector), re.DOTALL))
        except AssertionError:
            pytest.fail(f"{selector} shows {self.text(selector)!r}, not {pattern!r}")

    def resize(self, width, height):
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": False}
        self.browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)

    def choose(self, database):
        # The page renews the list unless it has the focus, as it does when a user opens it.
        # A tab without a window has no focus to give.
        self.browser.execute_cdp_cmd("Emulation.setFocusEmulationEnabled", {"enabled": True})
        databases = self.find("#database")
        self.browser.execute_script("arguments[0].focus()", databases)
        Select(databases).select_by_visible_text(database)

    def choose_another(self, answer):
        self.browser.execute_script("window.prompt = () => arguments[0]", answer)
        self.choose("Another…")

    def chosen(self):
        return self.find("#database").get_property("value")

    def start(self, sql, button="#run"):
        self.browser.execute_script("document.querySelector('#sql').value = arguments[0]", sql)
        self.find(button).click()

    def outcome(self):
        self.until(lambda: self.text("#outcome") != "Running…")
        return self.text("#outcome")

    def run(self, sql, button="#run"):
        self.start(sql, button)
        return self.outcome()

    def download(self, folder):
        settings = {"behavior": "allow", "downloadPath": str(folder)}
        self.browser.execute_cdp_cmd("Browser.setDownloadBehavior", settings)
        self.find("#download").click()
        file = folder / "result.csv"
        self.until(file.exists)
        return file


def start_browser(driver: str, chromium: str, *more_options: str) -> Any:
    options = webdriver.ChromeOptions()
    options.binary_location = chromium
    for option in [*OPTIONS, *more_options]:
        options.add_argument(option)
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    return webdriver.Chrome(options=options, service=Service(driver))


@pytest.fixture(scope="module")
def browser(program: Any) -> Iterator[Any]:
    with start_browser(program("chromedriver"), program("chromium")) as browser:
        yield browser


@pytest.fixture
def visit(browser: Any, until: Any) -> Iterator[Any]:
    """Open a URL. Each test has a tab of its own, because a tab keeps the text of the editor."""
    first = browser.current_window_handle
    browser.switch_to.new_window("tab")
    yield lambda url: Page(browser, until, url)
    browser.close()
    browser.switch_to.window(first)
