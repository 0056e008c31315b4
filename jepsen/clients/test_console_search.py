"""Search in the console, on one node: test_console_search.py BINARY."""

import browser
import launcher
from console import MARKUP, click, sign_in, visit, watched_page
from playwright.sync_api import expect
from sources import free_ports
from tenants import ROOT


def search(page, s3):
    s3.create_bucket(Bucket="library")
    for number in range(101):
        s3.put_object(Bucket="library", Key=f"many/Report-{number:03}.pdf")
    s3.put_object(Bucket="library", Key=f"deep/{MARKUP}/report.txt", Body=bytes(2 << 20), Tagging="team=red")
    visit(page, "buckets/objects?bucket=library")
    page.get_by_label("Search objects").fill("report")
    page.keyboard.press("Enter")
    rows = page.locator("tbody tr")
    expect(rows).to_have_count(100)
    click(page, "Next")
    expect(rows).to_have_count(2)
    page.get_by_text("More conditions").click()
    page.get_by_label("Tags").fill("team = r*")
    page.get_by_label("At least (MiB)").fill("1.5")
    click(page, "Search")
    expect(rows).to_have_count(1)
    page.reload()
    expect(rows).to_contain_text([f"deep/{MARKUP}/report.txt"])
    page.get_by_label("Content type").fill("image/*")
    click(page, "Search")
    expect(page.get_by_text("No matches")).to_be_visible()


if __name__ == "__main__":
    with launcher.site() as new_node, browser.page() as first, watched_page(first.context.browser, "UTC") as page:
        node = new_node()
        node.admin = f"127.0.0.1:{free_ports(1)[0]}"  # The only address that the browser can reach.
        node.start().ready()
        page.goto(f"http://{node.admin}")
        sign_in(page, *ROOT)
        expect(page.get_by_role("navigation")).to_be_visible()
        search(page, node.s3)
    print("1 passed, 0 failed")
