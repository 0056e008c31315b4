"""CORS and forms from a page in headless Chromium. Run: test_browser.py DEMO.json [WORD]

A bucket website serves the page, so its requests to the S3 API are cross-origin.
"""

from html import escape
from urllib.parse import parse_qs, urlsplit

import browser
from suite import allow_everyone, check, content, equal, main, md5, new_bucket, refused

FETCH = """async ([url, options]) => {
    const response = await fetch(url, options).catch(() => null);
    return response ? [response.status, response.headers.get("etag")] : "blocked";
}"""
POST = """async ([{url, fields}, size]) => {
    const body = new FormData();
    Object.entries(fields).forEach(([name, value]) => body.append(name, value));
    body.append("file", new Blob([new Uint8Array(size)]));
    const response = await fetch(url, {method: "POST", body});
    return [response.status, (await response.text()).match(/<Code>(.*?)</)?.[1]];
}"""


def origin_of(cluster, site):
    return f"http://{site}.s3-website.localhost:{urlsplit(cluster.endpoints[0]).port}"


def publish(s3, site, html):
    s3.create_bucket(Bucket=site)
    s3.put_object(Bucket=site, Key="index.html", Body=html.encode(), ContentType="text/html; charset=utf-8")
    s3.put_bucket_website(Bucket=site, WebsiteConfiguration={"IndexDocument": {"Suffix": "index.html"}})
    allow_everyone(s3, site, "s3:GetObject")


@check
def a_script_can_do_only_what_the_cors_rules_allow(cluster):
    s3, _, where = new_bucket(cluster, "browser-data")
    publish(s3, "browser-app", "<title>App</title>")
    origin = origin_of(cluster, "browser-app")
    with browser.page() as page:

        def fetch(method, **options):
            url = s3.generate_presigned_url(f"{method.lower()}_object", where)
            return page.evaluate(FETCH, [url, {"method": method, "cache": "no-store", **options}])

        page.goto(origin)
        equal(page.title(), "App")
        equal(fetch("PUT", body="text"), "blocked")
        rule = {"AllowedOrigins": [origin], "AllowedMethods": ["GET", "PUT", "POST"], "ExposeHeaders": ["ETag"]}
        s3.put_bucket_cors(Bucket=where["Bucket"], CORSConfiguration={"CORSRules": [rule]})
        equal(fetch("GET"), [404, None])
        equal(fetch("PUT", body="text"), [200, md5(b"text")])
        equal(fetch("DELETE"), "blocked")
        equal(fetch("GET", headers={"x-other": "1"}), "blocked")
        equal(fetch("GET", credentials="include"), [200, md5(b"text")])
        form = s3.generate_presigned_post(**where, Conditions=[["content-length-range", 1, 1000]])
        equal(page.evaluate(POST, [form, 1000]), [204, None])
        equal(page.evaluate(POST, [form, 3_000_000]), [400, "EntityTooLarge"])
        equal(fetch("GET"), [200, md5(bytes(1000))])
        page.goto(origin_of(cluster, "browser-stranger"))
        equal(fetch("GET"), "blocked")


@check
def an_html_form_uploads_a_file_and_returns_to_the_site(cluster):
    s3, _, _ = new_bucket(cluster, "browser-uploads")
    origin, data = origin_of(cluster, "browser-form"), content("browser", 1_500_000)
    redirect = {"success_action_redirect": origin + "/"}
    form = s3.generate_presigned_post("browser-uploads", "in/${filename}", dict(redirect), [redirect])
    inputs = "".join(f'<input name="{name}" value="{escape(value)}">' for name, value in form["fields"].items())
    inputs += '<input type="file" name="file"><button name="go" value="1">Upload</button>'
    publish(s3, "browser-form", f'<form action="{form["url"]}" method="post" enctype="multipart/form-data">{inputs}')
    with browser.page() as page:

        def submit(key):
            page.goto(origin)
            page.fill("[name=key]", key)
            page.set_input_files("[name=file]", {"name": "größe; 1.bin", "mimeType": "image/png", "buffer": data})
            with page.expect_navigation() as navigation:
                page.click("button")
            return navigation.value.status

        equal(submit("outside"), 403)
        refused(404, "NoSuchKey", s3.get_object, Bucket="browser-uploads", Key="outside")
        equal(submit("in/${filename}"), 200)
        equal(parse_qs(urlsplit(page.url).query)["key"], ["in/größe; 1.bin"])
    equal(s3.get_object(Bucket="browser-uploads", Key="in/größe; 1.bin")["Body"].read(), data)


if __name__ == "__main__":
    main()
