"""Drives the web console in a browser."""

import contextlib
from collections.abc import Iterator

from playwright.sync_api import Browser, Dialog, Locator, Page, expect

HEADER = {"x-ashlar-console": "1"}
MARKUP = "<img src=x onerror=alert(1)> +&?#%ü"
expect.set_options(timeout=30_000)


@contextlib.contextmanager
def watched_page(browser: Browser, timezone_id: str | None = None, ignore_https_errors: bool = False) -> Iterator[Page]:
    """A page without cookies. Script errors, alerts and CSP violations fail the test."""
    faults: list[str] = []
    log: list[str] = []

    def dismiss(dialog: Dialog) -> None:
        faults.append(dialog.message)
        dialog.dismiss()

    with browser.new_context(timezone_id=timezone_id, ignore_https_errors=ignore_https_errors) as context:
        page = context.new_page()
        page.on("pageerror", lambda error: faults.append(str(error)))
        page.on("dialog", dismiss)
        page.on("console", lambda line: log.append(line.text))
        yield page
    faults += [line for line in log if "Content Security Policy" in line]
    assert not faults, faults


def sign_in(page: Page, access_key: str, secret_key: str) -> None:
    page.get_by_label("Access key").fill(access_key)
    page.get_by_label("Secret key").fill(secret_key)
    page.keyboard.press("Enter")


def visit(page: Page, route: str) -> None:
    page.goto(f"{page.url.split('#')[0]}#/{route}")


def click(scope: Page | Locator, name: str) -> None:
    scope.get_by_role("button", name=name, exact=True).click()


def submit(page: Page, opener: str | None, verb: str, fields: dict[str, str] | None = None) -> None:
    """Opens a dialog, fills it in, submits it and waits for it to close."""
    if opener:
        click(page, opener)
    dialog = page.locator("dialog:has(form)")
    for label, value in (fields or {}).items():
        dialog.get_by_label(label).fill(value)
    title = dialog.get_attribute("aria-label")
    click(dialog, verb)
    expect(page.get_by_role("dialog", name=title, exact=True)).to_be_hidden()
