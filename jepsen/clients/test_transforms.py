"""Transforms on one node. Run: test_transforms.py BINARY [WORD]"""

import base64
import hmac
import http.client
import io
import re
import socket
import subprocess
import sys
from pathlib import Path

from PIL import Image
from sources import free_ports
from suite import check, content, equal
from tenants import SharedSite, Tenant, allow, deny, main, policy, started, wait
from webhooks import ADDRESS, Handler, Webhook

MANUAL = Path(__file__).resolve().parents[2] / "docs/use/transforms.md"
SETTINGS = "s3.outbound_allow = ['127.0.0.0/8']\ns3.trusted_proxies = ['127.0.0.0/8']"


class Reverse(Handler):
    """Reverses the object, or fails as the transform's name says."""

    def do_POST(self):
        body, name = self.rfile.read(int(self.headers["Content-Length"])), self.headers["x-ashlar-transform"]
        self.server.requests.append(self.headers)
        self.close_connection = name in ("hangs-up", "stops")
        if name == "hangs-up":
            return
        self.send_response({"fails": 500, "redirects": 302, "empty": 204}.get(name, 200))
        for header, value in {"Content-Length": len(body), "Content-Type": "text/x-reversed", "Set-Cookie": "a=b", "Location": "/"}.items():
            self.send_header(header, value)
        self.end_headers()
        self.wfile.write(body[:1] if name == "stops" else b"" if name == "empty" else body[::-1])


class Owner(Tenant):
    def transform(self, *words, **options):
        return self.command("bucket", "transform", self.bucket, *words, **options)

    def get(self, key, name="reverse", headers=None, method="GET", **options):
        return self.send(method, f"/{self.bucket}/{key}?transform={name}", headers, **options)


class Site(SharedSite):
    account = Owner

    def owner(self, *names):
        """An owner whose bucket has the object `k`, its webhook, and the output of `target add`."""
        owner, hook = self.new_account(0).with_bucket(), self.stack.enter_context(Webhook())
        hook.RequestHandlerClass = Reverse
        added = owner.command("target", "add", "hook", hook.start().url)
        for name in ["reverse", *names]:
            owner.transform(name, "--target", "hook")
        owner.s3.put_object(**owner.where, Key="k", Body=b"original")
        return owner, hook, added


def start(node):
    started(node, SETTINGS).ask("master-key", "export", "master.key")
    return node


def outcome(answer):
    return answer.status, answer.code


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex((ADDRESS, port)) == 0


@check
def the_thumbnail_example_of_the_manual_works(site):
    [program], [port] = re.findall(r"```python\n(.*?)```", MANUAL.read_text(encoding="utf-8"), re.DOTALL), free_ports(1)
    server = site.stack.enter_context(subprocess.Popen([sys.executable, "-c", program, str(port)], stderr=subprocess.DEVNULL))
    site.stack.callback(server.kill)
    wait("the webhook", lambda: is_listening(port))
    owner, picture = site.new_account(0).with_bucket(), io.BytesIO()
    Image.new("RGBA", (1024, 512), "red").save(picture, "PNG")
    owner.s3.put_object(**owner.where, Key="cat.png", Body=picture.getvalue())
    owner.write("empty.png")
    owner.command("target", "add", "thumbnailer", f"http://{ADDRESS}:{port}/")
    owner.command("target", "test", "thumbnailer")
    owner.transform("thumb", "--target", "thumbnailer")
    small = Image.open(io.BytesIO(owner.get("cat.png", "thumb").body))
    equal((small.format, small.size), ("JPEG", (128, 64)))
    equal(outcome(owner.get("empty.png", "thumb")), (502, "TransformFailed"))


@check
def the_webhook_gets_the_plaintext_and_a_signature_but_no_credentials(site):
    owner, hook, added = site.owner()
    large = content("large", 12 << 20)
    owner.s3.put_object(**owner.where, Key="a b/\u00e9", Body=large, ServerSideEncryption="AES256", ContentType="x/y", ContentEncoding="br")
    answer = owner.get("a%20b/%C3%A9", headers={"Cookie": "c=d"})
    assert answer.body == large[::-1]
    equal([answer.headers.get(name) for name in ["content-type", "set-cookie", "etag"]], ["text/x-reversed", None, None])
    [seen] = hook.requests
    equal([seen[name] for name in ["x-ashlar-object", "content-type", "authorization", "cookie"]], [f"/{owner.bucket}/a%20b/%C3%A9", "x/y", None, None])
    equal(seen["content-encoding"], "br")
    signed = ".".join(seen[name] for name in ["webhook-id", "webhook-timestamp", "x-ashlar-transform", "x-ashlar-object"])
    digest = hmac.digest(base64.b64decode(re.search(r"whsec_([\w+/=]+)", added)[1]), signed.encode(), "sha256")
    equal(seen["webhook-signature"], f"v1,{base64.b64encode(digest).decode()}")


@check
def a_failure_is_an_error_and_never_the_object(site):
    owner, hook, _ = site.owner("fails", "redirects", "empty", "hangs-up", "stops")
    for name in ["fails", "redirects", "empty", "hangs-up"]:
        equal(outcome(owner.get("k", name)), (502, "TransformFailed"), name)
    try:
        equal(outcome(owner.get("k", "stops")), (502, "TransformFailed"))
    except (http.client.IncompleteRead, ConnectionError):
        pass  # The response had started.
    calls = len(hook.requests)
    owner.s3.put_object(**owner.where, Key="customer", SSECustomerAlgorithm="AES256", SSECustomerKey="k" * 32)
    for answer, wanted in [
        (owner.get("k", "unknown"), (404, "NoSuchTransform")),
        (owner.get("k", ""), (404, "NoSuchTransform")),
        (owner.get("missing"), (404, "NoSuchKey")),
        (owner.get("k", headers={"Range": "bytes=0-1"}), (400, "InvalidRequest")),
        (owner.get("customer"), (400, "InvalidRequest")),
        (owner.get("k", method="HEAD"), (405, None)),
        (owner.get("k", method="DELETE"), (405, "MethodNotAllowed")),
        (owner.get("k", sign=False), (403, "AccessDenied")),
    ]:
        equal(outcome(answer), wanted)
    equal((len(hook.requests), owner.get("k").body), (calls, b"lanigiro"))
    owner.command("target", "rm", "hook", fails=owner.bucket)
    owner.command("target", "rm", "hook", "--force")
    equal(outcome(owner.get("k")), (502, "TransformFailed"))
    owner.transform("reverse", "--off")
    equal(outcome(owner.get("k")), (404, "NoSuchTransform"))


@check
def a_policy_can_allow_only_the_transformed_view(site):
    owner, _, _ = site.owner("other")
    arn = f"arn:aws:s3:::{owner.bucket}"
    only = allow("s3:GetObject", f"{arn}/*", Principal="*", Condition={"StringEquals": {"s3:transform": "reverse"}})
    owner.s3.put_bucket_policy(**owner.where, Policy=policy(only))
    equal(owner.get("k", sign=False).body, b"lanigiro")
    equal([owner.send("GET", f"/{owner.bucket}/k{query}", sign=False).status for query in ["", "?transform=other"]], [403, 403])
    for statements, lacking in [
        ([allow("s3:*")], "sqs:SendMessage"),
        ([allow("*"), deny("s3:GetObject", f"{arn}/secret/*")], "s3:GetObject"),
        ([allow(["s3:Get*", "sqs:*"])], "s3:PutBucketTransforms"),
    ]:
        owner.user(*statements).transform("new", "--target", "hook", fails=lacking)
    owner.transform("new", "--target", "unknown", fails="no webhook target")
    owner.transform("a b", "--target", "hook", fails="letters")
    owner.transform("new", "--off", fails="no transform")
    equal(owner.transform().split(), ["TRANSFORM", "TARGET", "other", "hook", "reverse", "hook"])


if __name__ == "__main__":
    main(Site, [start])
