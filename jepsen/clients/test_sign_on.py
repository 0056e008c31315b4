"""Sign-on with real providers, MinIO's SDK and Chromium: test_sign_on.py BINARY [WORD].

The settings start from the examples in the manual.
"""

import contextlib
import json
import re
import socket
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import parse_qs, urlencode
from xml.etree import ElementTree

import boto3
import browser
import console
from botocore.client import Config
from deployment import main
from identity_providers import BASE, ODD_NAME, PASSWORD, SECRET, OpenId, Slapd, entry
from launcher import TIMEOUT_SECONDS, peers, site, wait
from minio import Minio
from minio.credentials import LdapIdentityProvider, WebIdentityProvider
from playwright.sync_api import expect
from single_node import ROOT, client
from sources import free_ports
from suite import check, equal, refused

MANUAL = (Path(__file__).parents[2] / "docs/use/sign-on.md").read_text()
EXAMPLES = tomllib.loads("".join(re.findall(r"```toml\n(.*?)```", MANUAL, re.DOTALL)))["s3"]["sign_on"]


def toml(value):
    if not isinstance(value, dict):
        return json.dumps(value)
    return "{" + ", ".join(f"{toml(key)} = {toml(item)}" for key, item in value.items() if item is not None) + "}"


def launch(node, *flags, allow=(), log="info,openraft=off", **sign_on):
    sign_on |= {name: example | sign_on[name] for name, example in EXAMPLES.items() if name in sign_on}
    s3 = toml({"sign_on": sign_on, "outbound_allow": allow})
    (node.dir / "node.toml").write_text(f'dir = "d1/node"\ndata.disks = ["d1/disk"]\nadmin.audit_log.file = "audit"\ns3 = {s3}')
    node.kill()
    return node.start("--config", "node.toml", *flags, ASHLAR_LOG=log)


def sts(node, source="127.0.0.1", **form):
    """The elements of the answer to an unsigned request."""
    with contextlib.closing(HTTPConnection(node.public, timeout=60, source_address=(source, 0))) as connection:
        connection.request("POST", "/", urlencode(form))
        return {part.tag.split("}")[-1]: part.text for part in ElementTree.parse(connection.getresponse()).iter()}


def by_password(node, name="ann", password=PASSWORD, **form):
    return sts(node, Action="AssumeRoleWithLDAPIdentity", LDAPUsername=name, LDAPPassword=password, **form)


def by_token(node, token, **form):
    return sts(node, Action="AssumeRoleWithWebIdentity", WebIdentityToken=token, **form)


def using(node, answer, service="s3"):
    assert "SessionToken" in answer, answer
    session = boto3.Session(answer["AccessKeyId"], answer["SecretAccessKey"], answer["SessionToken"], "us-east-1")
    return session.client(service, endpoint_url=f"http://{node.public}", config=Config(retries={"total_max_attempts": 1}, proxies={}))


def allowing(keys, **more):
    statement = {"Effect": "Allow", "Action": "s3:*", "Resource": f"arn:aws:s3:::files/{keys}"} | more
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def writes_only(s3, key, other):
    s3.put_object(Bucket="files", Key=key)
    refused(403, "AccessDenied", s3.put_object, Bucket="files", Key=other)


def audits_without_secrets(node, *texts):
    audit = node.dir / "audit"
    wait("the audit log", lambda: all(text in audit.read_text() for text in texts))
    assert SECRET not in audit.read_text() + node.log()


def with_console(node):
    """Returns a URL that the browser can reach, on a different site than the provider."""
    [port] = free_ports(1)
    node.admin = f"127.0.0.1:{port}"
    return f"http://localhost:{port}/console/"


@contextlib.contextmanager
def tab():
    with browser.page() as blank, console.watched_page(blank.context.browser, ignore_https_errors=True) as page:
        yield page


def click(page, *names):
    for name in names:
        console.click(page, name)


def submit(page, fields):
    for label, value in fields.items():
        page.get_by_label(label).fill(value)
    page.keyboard.press("Enter")


def warns(page, text):
    expect(page.get_by_role("alert").filter(has_text=text)).to_be_visible()


@check
def ldap_users_get_the_policies_of_their_entries_and_groups(new):
    with Slapd(new().dir) as directory:
        node = launch(new(), ldap=directory.settings(), session_seconds="2h", log="trace,openraft=off,h2=off")
        node.ready()
        provider = LdapIdentityProvider(f"http://{node.public}", "ann", PASSWORD)
        Minio(node.public, credentials=provider, secure=False).make_bucket("files")
        writes_only(using(node, by_password(node, Policy=allowing("a"))), "a", "b")
        bob = using(node, by_password(node, "bob"))
        bob.head_object(Bucket="files", Key="a")
        refused(403, "AccessDenied", bob.put_object, Bucket="files", Key="a")
        ann = by_password(node, " ANN", DurationSeconds=604800)
        assert 7000 < datetime.fromisoformat(ann["Expiration"]).timestamp() - time.time() <= 7200
        equal(using(node, ann, "sts").get_caller_identity()["Arn"], "arn:aws:sts::000000000000:federated-user/ldap/ann")
        refused(403, "AccessDenied", using(node, ann, "sts").get_session_token)
        for name, password in [("ann", SECRET), *((name, PASSWORD) for name in ("nobody", "an*", "ann)(uid=*", r"\61nn"))]:
            equal(by_password(node, name, password)["Message"], "the user name or password is wrong", name)
        for name, password in ("ann", ""), ("ann", "\0"), ("", PASSWORD), ("a" * 256, PASSWORD), ("ann", SECRET * 50):
            equal(by_password(node, name, password)["Code"], "ValidationError")
        equal(by_password(node, "twin")["Code"], "IDPCommunicationError")
        with ThreadPoolExecutor(40) as pool:
            assert all("SessionToken" in answer for answer in pool.map(by_password, [node] * 40))
        assert "no policy" in by_password(node, "eve")["Message"]
        audits_without_secrets(node, "federated-user/ldap/ann", "ldap/nobody", "ldap/eve")

        policies = {"CN=Staff, DC=example, DC=com": ["home"], rf"cn=Doe\, René (ops),{BASE}": ["home"]}
        launch(node, ldap=directory.settings() | {"url": f"ldap://127.0.0.1:{directory.other_port}", "policies": policies}).ready()
        bob.head_object(Bucket="files", Key="a")
        assert '"home", which does not exist' in by_password(node)["Message"]
        iam = client(ROOT, "iam", node.public)
        condition = {"ForAnyValue:StringEquals": {"ldap:groups": [f"cn=readers,{BASE}", f"cn=storage,{BASE}"]}}
        home = {"PolicyName": "home", "PolicyDocument": allowing("${ldap:username}/*", Condition=condition)}
        arn = iam.create_policy(**home)["Policy"]["Arn"]
        writes_only(using(node, by_password(node, ODD_NAME)), f"{ODD_NAME}/a", f"{ODD_NAME.replace('*', 'x')}/a")
        ann = using(node, by_password(node, "ANN"))
        writes_only(ann, "ann/a", "ANN/a")
        denial = allowing("ann/b", Effect="Deny", Principal="*", Condition={"StringEquals": {"aws:userid": "ldap:ann"}})
        node.s3.put_bucket_policy(Bucket="files", Policy=denial)
        writes_only(ann, "ann/a", "ann/b")
        iam.delete_policy(PolicyArn=arn)
        iam.create_policy(**home)
        refused(403, "InvalidAccessKeyId", ann.put_object, Bucket="files", Key="ann/a")


@check
def every_group_counts_whatever_its_spelling_and_the_size_limit(new):
    node, directory = new(), Slapd(new().dir)
    names = [*(f"team{number}" for number in range(1100)), "Ärzte"]
    directory.ENTRIES += tuple(entry(f"cn={name}", "groupOfNames", member=f"cn=ann,{BASE}") for name in names)
    policies = {f"cn=storage,{BASE}": ["readwrite"], f"cn=ärzte,{BASE}": ["a"], f"cn=ÄRZTE,{BASE}": ["b"]}
    launch(node, ldap=directory.settings() | {"policies": policies}).ready()
    node.s3.create_bucket(Bucket="files")

    def denial(key, group):
        return allowing(key, Effect="Deny", Condition={"ForAnyValue:StringEquals": {"ldap:groups": f"cn={group},{BASE}"}})

    iam = client(ROOT, "iam", node.public)
    iam.create_policy(PolicyName="a", PolicyDocument=allowing("a", Effect="Deny"))
    iam.create_policy(PolicyName="b", PolicyDocument=denial("b", "TEAM1099"))
    narrow = json.loads(allowing("*"))
    narrow["Statement"] += json.loads(denial("c", "team700"))["Statement"]
    for limit, uses_entry_dn in ("", True), ("size.prtotal=disabled", True), ("size.prtotal=unlimited", False):
        directory.options = f"{Slapd.TLS}\nsizelimit 500 {limit}"
        with directory:
            ann = using(node, by_password(node, Policy=json.dumps(narrow)))
        for key in "abc":
            writes_only(ann, "other", key)
        equal("entryDN" in directory.log(), uses_entry_dn, limit)
    later = json.loads(denial("d", "team900"))
    later["Statement"][0]["Principal"] = "*"
    node.s3.put_bucket_policy(Bucket="files", Policy=json.dumps(later))
    writes_only(ann, "other", "d")


@check
def creating_a_policy_does_not_replace_a_built_in_one(new):
    with Slapd(new().dir) as directory:
        name = "AmazonS3ReadOnlyAccess"
        node = launch(new(), ldap=directory.settings() | {"policies": {f"cn=bob,{BASE}": [name]}})
        node.ready()
        using(node, by_password(node, "bob")).list_buckets()
        client(ROOT, "iam", node.public).create_policy(PolicyName=name, PolicyDocument=allowing("*"))
        equal(by_password(node, "bob").get("Code"), "AccessDenied")


@check
def ldap_failures_are_explained_in_the_log(new):
    node, directory = new(), Slapd(new().dir)

    def fails(cause):
        equal(by_password(node)["Code"], "IDPCommunicationError", cause)
        node.says(cause)

    with directory:
        for change, cause in [
            ({"ca_file": None}, "UnknownIssuer"),
            ({"url": f"ldaps://localhost:{directory.port}"}, "not valid for name"),
            ({"bind_dn": f"cn=ann,{BASE}"}, "bind as bind_dn: result code 49"),
            ({"group_base_dn": f"ou=typo,{BASE}"}, "search for groups: result code 32"),
            ({"username_attribute": "mail"}, "no readable username_attribute"),
        ]:
            launch(node, ldap=directory.settings() | change).ready()
            fails(cause)
    launch(node, ldap=directory.settings() | {"url": f"ldap://127.0.0.1:{directory.other_port}"}).ready()
    fails("Connection refused")
    with directory:
        using(node, by_password(node)).list_buckets()
    directory.options += "\nsizelimit 1"
    directory.access = ("access to attrs=entryDN by * none",)
    with directory:
        fails("size limit exceeded")
    directory.options = ""
    with directory:
        fails("StartTLS: result code 2")
        assert " BIND " not in directory.log()


@check
def one_address_cannot_hold_all_ldap_connections(new):
    with ThreadPoolExecutor(41) as pool, socket.create_server(("127.0.0.1", 0)) as silent:
        node = launch(new(), ldap=Slapd(new().dir).settings() | {"url": f"ldap://127.0.0.1:{silent.getsockname()[1]}"})
        node.ready()
        silent.settimeout(60)
        waiting = [pool.submit(by_password, node) for _ in range(40)]
        held = [silent.accept()[0] for _ in range(4)]
        other = pool.submit(by_password, node, source="127.0.0.2")
        with silent.accept()[0] as connection:
            connection.sendall(b"\x30\x00")
            equal(other.result()["Code"], "IDPCommunicationError")
        assert not any(request.done() for request in waiting)
        node.says("not the expected LDAP message")
        node.says("timed out", times=len(held))


@check
def wrong_settings_stop_the_node_before_it_writes(new):
    node = new()
    valid = {"ldap": Slapd(new().dir).settings(), "oidc": OpenId(new().dir).settings()}
    (node.dir / "empty").write_text("\n")
    for section, key, values in [
        ("ldap", "url", [None, "127.0.0.1:636", f"ldaps://a:{SECRET}@127.0.0.1"]),
        ("ldap", "bind_password_file", [None, "missing", "empty"]),
        ("ldap", "user_filter", ["(uid=ann)", "(uid=%s", "(%s=ann)"]),
        ("ldap", "group_filter", ["(objectClass=group)"]),
        ("ldap", "base_dn", [None, "example.com"]),
        ("ldap", "policies", [None, {"storage": ["readwrite"]}]),
        ("oidc", "issuer", [None, "127.0.0.1", "https://127.0.0.1/.well-known/openid-configuration"]),
        ("oidc", "client_id", [None]),
        ("oidc", "display_name", [""]),
        ("oidc", "ca_file", ["empty"]),
    ]:
        for value in values:
            equal(launch(node, **{section: valid[section] | {key: value}}).process.wait(TIMEOUT_SECONDS), 1)
            assert f"[s3.sign_on.{section}]" in node.log() and key in node.log() and SECRET not in node.log(), node.log()
    equal([path for path in node.dir.glob("d1/**/*") if path.is_file()], [])


@check
def a_token_without_a_role_gets_policies_of_the_providers_account(new):
    with OpenId(new().dir) as provider:
        node = launch(new(), oidc=provider.settings() | {"policies": None, "policy_claim": None, "account": "acme"})
        node.ready()
        assert "does not exist" in by_token(node, provider.token(policy="readwrite"))["Message"]
        node.ask("account", "create", "acme")
        node.s3.create_bucket(Bucket="foreign")
        client(ROOT, "iam", node.public).create_policy(PolicyName="foreign", PolicyDocument=allowing("*"))
        token = provider.token(policy="unknown, AdministratorAccess")
        credentials = WebIdentityProvider(jwt_provider_func=lambda: {"id_token": token, "expires_in": 600}, sts_endpoint=f"http://{node.public}")
        Minio(node.public, credentials=credentials, secure=False).make_bucket("files")
        admin = by_token(node, token, RoleArn="arn:xxx:xxx:xxx:xxxx")
        refused(403, "AccessDenied", using(node, admin).list_objects_v2, Bucket="foreign")
        using(node, admin, "iam").create_policy(PolicyName="home", PolicyDocument=allowing("${jwt:team}/${jwt:email}"))
        claims = {"policy": ["home"], "team": "red", "email": "a@b", "unused": "x" * 5000}
        writes_only(using(node, by_token(node, provider.token(**claims))), "red/a@b", "red/c@d")
        unverified = using(node, by_token(node, provider.token(**claims, email_verified=False)))
        refused(403, "AccessDenied", unverified.put_object, Bucket="files", Key="red/a@b")
        for change, code in [
            ({"aud": "public"}, "InvalidIdentityToken"),
            ({"iss": f"{provider.issuer}/other"}, "InvalidIdentityToken"),
            ({"aud": ["ashlar", "public"], "azp": "public"}, "InvalidIdentityToken"),
            ({"iat": int(time.time()) + 3600}, "InvalidIdentityToken"),
            ({"exp": 1}, "ExpiredTokenException"),
            ({"team": "x" * 5000}, "AccessDenied"),
            *(({"policy": name}, "AccessDenied") for name in (None, "foreign", "READWRITE", ["a,readwrite"])),
        ]:
            equal(by_token(node, provider.token(**claims | change))["Code"], code, change)
        using(node, by_token(node, provider.token(**claims, aud="account", azp="ashlar"), RoleArn="arn:minio:iam:::role/unused"))
        forged = token.rsplit(".", 1)[0] + "." + provider.token().rsplit(".", 1)[1]
        equal(by_token(node, forged)["Code"], "InvalidIdentityToken")
        assert "[s3.sign_on.ldap]" in by_password(node)["Message"]
        node.ask("account", "disable", "acme")
        equal(by_token(node, token)["Code"], "AccessDenied")
        refused(403, "InvalidAccessKeyId", using(node, admin).list_buckets)


@check
def the_console_signs_in_with_either_provider_or_a_key(new):
    node = new()
    url = with_console(node)
    with OpenId(new().dir, [url]) as provider, Slapd(new().dir) as directory, tab() as page:
        ldap = directory.settings() | {"policies": {f"cn=readers,{BASE}": ["readwrite"]}}
        settings = {"oidc": provider.settings() | {"username_claim": "email"}, "ldap": ldap}
        launch(node, **settings).ready()
        node.s3.create_bucket(Bucket="files")
        page.goto(f"{url}#/buckets")
        click(page, "Continue with Example")
        submit(page, {"Username": "ann", "Password:": PASSWORD})
        click(page, "Decline")
        warns(page, "access_denied")
        valid = {"groups": ["other", "operators"], "email": "ann@example.com"}
        for claims, message in [
            ({"email": "a@b"}, 'no usable claim "groups"'),
            (valid | {"groups": ["AdministratorAccess"]}, "no policy"),
            (valid | {"nonce": "other"}, "another sign-in attempt"),
            (valid | {"azp": "public"}, "(azp)"),
        ]:
            provider.claim(**claims)
            click(page, "Continue with Example", "Authorize")
            warns(page, message)
        page.goto(f"{url}?code=a&state=forged#/buckets")
        warns(page, "another sign-in attempt")

        provider.claim(**valid)
        page.goto(f"{url}#/buckets")
        click(page, "Continue with Example")
        page.wait_for_url(re.compile("/authorize"))
        equal(parse_qs(page.url)["code_challenge_method"], ["S256"])
        launch(node, **settings).ready()
        with page.expect_request(re.compile(r"[?&]code=")) as callback:
            click(page, "Authorize")
        expect(page.get_by_role("link", name="files")).to_be_visible()
        expect(page.locator(".caller")).to_contain_text("ann@example.com")
        equal(page.url, f"{url}#/buckets")
        equal([(cookie["httpOnly"], cookie["sameSite"]) for cookie in page.context.cookies(url)], [(True, "Strict")])
        click(page, "Sign out")
        expect(page.get_by_label("User name")).to_be_visible()
        page.goto(callback.value.url)
        warns(page, "has expired")

        equal(page.request.post(f"{url}sign-on", data={"ldap": {"username": ODD_NAME, "password": PASSWORD}}).status, 403)
        submit(page, {"User name": "nobody", "Password": SECRET})
        warns(page, "password is wrong")
        submit(page, {"User name": ODD_NAME, "Password": PASSWORD})
        expect(page.locator(".caller")).to_contain_text(ODD_NAME)
        audits_without_secrets(node, "federated-user/oidc/ann@example.com", "ldap/nobody", "ldap/René")
        launch(node, **settings).ready()
        page.reload()
        expect(page.get_by_role("link", name="files")).to_be_visible()
        expect(page.get_by_role("link", name="Overview")).to_have_count(0)

        provider.process.kill()
        click(page, "Sign out", "Continue with Example")
        warns(page, "log has the cause")
        click(page, "Use an access key")
        console.sign_in(page, **ROOT)
        expect(page.get_by_role("heading", name="Overview")).to_be_visible()


@check
def oidc_failures_are_explained_in_the_log(new):
    node = new()
    url = with_console(node)
    with OpenId(new().dir, [url], "http") as provider, tab() as page:
        for change, allow, cause in [
            ({}, [], "s3.outbound_allow"),
            ({"issuer": f"{provider.issuer}/"}, ["127.0.0.1"], "issuer setting differs"),
            ({"client_secret_file": str(provider.ca)}, ["127.0.0.1"], "invalid_client"),
        ]:
            launch(node, oidc=provider.settings() | change, allow=allow).ready()
            page.goto(url)
            click(page, "Continue with Example")
            if cause == "invalid_client":
                submit(page, {"Username": "ann", "Password": PASSWORD})
                click(page, "Authorize")
            warns(page, "log has the cause")
            node.says(cause)


@check
def a_public_client_finishes_on_another_node(new):
    nodes = [new(), new(), new()]
    first, second, third = map(with_console, nodes)
    with OpenId(new().dir, [first]) as provider, tab() as page:
        oidc = provider.settings() | {"client_id": "public", "client_secret_file": None, "policy_claim": "realm.roles"}
        for node in [launch(node, peers(nodes), oidc=oidc) for node in nodes]:
            node.ready()
        # Until then, a cookie may be sealed with a key that only its node has.
        wait("the apply versions", lambda: any("upgraded the cluster's apply versions" in node.log() for node in nodes))
        provider.claim(realm={"roles": ["operators"]})
        page.goto(first)
        click(page, "Continue with Example")
        submit(page, {"Username": "ann", "Password": PASSWORD})
        page.route(f"{first}app.js", lambda route: route.abort())
        click(page, "Authorize")
        page.wait_for_url(re.compile(r"[?&]code="))
        for url in page.url.replace(first, second), third:
            page.goto(url)
            expect(page.get_by_role("heading", name="Overview")).to_be_visible()


if __name__ == "__main__":
    main(site)
