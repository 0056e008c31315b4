"""Headless Chromium for tests. It can reach only loopback addresses."""

import contextlib
import shutil
from collections.abc import Iterator

from playwright.sync_api import Page, sync_playwright

ARGUMENTS = [
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-domain-reliability",
    "--disable-sync",
    "--no-pings",
    "--no-proxy-server",
    "--host-resolver-rules=MAP *localhost 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]


@contextlib.contextmanager
def page() -> Iterator[Page]:
    """Opens a blank page in a new browser, and closes the browser afterwards."""
    program = shutil.which("chromium")
    if program is None:
        raise RuntimeError("chromium is not installed: run `bash .ci/packages cluster`")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=ARGUMENTS)
        with contextlib.closing(browser):
            yield browser.new_page()
