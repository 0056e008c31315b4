"""Search and listings with metadata, on one node. Run: test_search.py BINARY [WORD]"""

import json
import time
from datetime import UTC, datetime
from urllib.parse import quote, urlencode
from xml.etree import ElementTree

from suite import check, equal
from tenants import SharedSite, Tenant, allow, deny, main, started, wait

ODD_KEYS = ["--help", "<a>&'\"\\", "a b+%2F?#", "folder/", "line\nbreak\x1b[31m", "star*", "z" * 1024, "\u00e9\u202e"]


class Searcher(Tenant):
    def put(self, key, size=1, **options):
        self.s3.put_object(**self.where, Key=key, Body=bytes(size), **options)

    def get(self, parameters, **options):
        return self.send("GET", f"/{self.bucket}?{urlencode(parameters, quote_via=quote)}", **options)

    def page(self, parameters=None):
        answer = self.get({"search": ""} | (parameters or {}))
        equal(answer.status, 200, answer.body)
        return json.loads(answer.body)

    def search(self, parameters=None):
        keys, position = [], {}
        while True:
            page = self.page((parameters or {}) | position)
            keys += [one["key"] for one in page["objects"]]
            if page["nextStartAfter"] is None:
                return keys
            position = {"start-after": page["nextStartAfter"]}

    def find(self, *words, place=""):
        return [json.loads(line)["key"] for line in self.command("find", self.bucket + place, *words, "--json").splitlines()]

    def details(self, kind):
        """The metadata and the tags of each key in a listing with `metadata=true`."""
        root = ElementTree.fromstring(self.get(kind | {"metadata": "true"}).body)
        entries = root.findall("{*}Contents") + root.findall("{*}Version")
        return {one.findtext("{*}Key"): (one.findtext("{*}UserMetadata/{*}X-Amz-Meta-Author"), one.findtext("{*}UserTags")) for one in entries}


class Site(SharedSite):
    account = Searcher

    def library(self):
        owner = self.new_account(0).with_bucket()
        owner.put("a/cat.jpg", 10, ContentType="image/jpeg", Tagging="team=red&kind=pet", Metadata={"Author": "Ana"})
        owner.put("a/dog.JPG", 2048, ContentType="IMAGE/JPEG; q=1", Tagging="team=blue")
        owner.put("secret/plan.txt", 20, ContentType="text/plain", Tagging="team=red&code=swordfish", Metadata={"author": "Bo"})
        owner.put("z.bin", 30)
        return owner


@check
def each_condition_selects_its_objects(site):
    owner = site.library()
    cat, dog, plan, other = "a/cat.jpg", "a/dog.JPG", "secret/plan.txt", "z.bin"
    for words, keys in [
        ([], [cat, dog, plan, other]),
        (["--name", "*.jpg"], [cat]),
        (["--name", "???.jpg", "-i"], [cat, dog]),
        (["--name", "a*"], []),
        (["--path", "*e*/*"], [plan]),
        (["--min-size", "20", "--max-size", "2K"], [dog, plan, other]),
        (["--max-size", "19"], [cat]),
        (["--type", "image/jpeg"], [cat, dog]),
        (["--type", "binary/*"], [other]),
        (["--meta", "AUTHOR"], [cat, plan]),
        (["--meta", "author=A*"], [cat]),
        (["--tag", "team=red"], [cat, plan]),
        (["--tag", "team=red", "--tag", "kind"], [cat]),
        (["--since", "1h ago", "--limit", "3"], [cat, dog, plan]),
        (["--before", "1h ago"], []),
    ]:
        equal(owner.find(*words), keys, words)
    equal(owner.find("--tag", "team", place="/a/"), [cat, dog])
    [found] = owner.page({"name": "cat*"})["objects"]
    equal((found["size"], found["contentType"], found["metadata"], found["tags"]), (10, "image/jpeg", {"author": "Ana"}, {"kind": "pet", "team": "red"}))
    equal((cat in owner.search({"modified-from": found["lastModified"]}), owner.search({"modified-before": found["lastModified"]})), (True, []))
    assert 'Reading "2h ago" as' in owner.run("find", owner.bucket, "--since", "2h ago").stderr


@check
def pages_cross_ranges_and_keep_odd_keys(site):
    owner = site.new_account(0).with_bucket()
    owner.write(*ODD_KEYS)
    for key in ["b", "m"]:
        wait("a split", lambda key=key: owner.node.accepts("range", "split", "--bucket", owner.bucket, "--key", key))
    for limit in ["1", "3", "5000"]:
        equal(owner.search({"max-keys": limit}), sorted(ODD_KEYS, key=str.encode))
    equal(owner.search({"name": "*\\*"}) + owner.search({"name": "folder"}) + owner.search({"prefix": "l"}), ["star*", "folder/", ODD_KEYS[4]])
    equal(owner.search({"prefix": "a", "start-after": "b"}) + owner.search({"prefix": "s", "start-after": "b"}), ["star*"])
    printed = owner.command("find", owner.bucket, "--long")
    equal((len(printed.splitlines()), "\x1b" in printed), (len(ODD_KEYS), False))


@check
def bad_conditions_are_errors(site):
    owner = site.library()
    many = {f"tag:{number}": "*" for number in range(11)}
    for bad in [{"nmae": "x"}, {"x-amz-meta-a": "x"}, {"search": "x"}, {"name": "a/b"}, {"name": "x\\"}, {"path": "*" + "a?" * 70 + "*"}, {"size-min": "-1"}, {"tag": "x"}, {"max-keys": "0"}, {"modified-from": "soon"}, {"ignore-case": "yes"}, many]:
        answer = owner.get({"search": ""} | bad)
        equal((answer.status, answer.code), (400, "InvalidArgument"), bad)
    equal(owner.get([("search", ""), ("name", "a"), ("name", "b")]).code, "InvalidArgument")
    equal(owner.send("DELETE", f"/{owner.bucket}?search").status, 405)
    owner.command("find", owner.bucket, "--since", "whenever", fails="is not a time")
    owner.command("find", owner.bucket, "--tag", "a=1", "--tag", "a=2", fails="twice")
    owner.command("find", "no-such-bucket", fails="does not exist")


@check
def a_caller_learns_nothing_about_objects_that_it_cannot_read(site):
    owner = site.library()
    arn = f"arn:aws:s3:::{owner.bucket}"
    by_tag = {"Condition": {"Null": {"s3:ExistingObjectTag/code": "true"}}}
    for statements in [
        [allow("s3:*"), deny("s3:GetObject*", f"{arn}/secret/*")],
        [allow("s3:ListBucket"), {"Effect": "Allow", "Action": "s3:GetObject*", "NotResource": f"{arn}/secret/*"}],
        [allow("s3:ListBucket"), allow("s3:GetObject*", **by_tag)],
        [allow("s3:ListBucket"), allow("s3:GetObject*", [f"{arn}/a/*", f"{arn}/z*"])],
    ]:
        user = owner.user(*statements)
        equal((user.search({"tag:team": "red"}), user.find()), (["a/cat.jpg"], ["a/cat.jpg", "a/dog.JPG", "z.bin"]))
        equal(user.page({"tag:code": "sword*", "max-keys": "1"}), {"objects": [], "examined": 4, "nextStartAfter": None})
        for kind in [{}, {"list-type": "2"}]:
            shown = user.details(kind)
            equal((shown["a/cat.jpg"], shown["secret/plan.txt"]), (("Ana", "kind=pet&team=red"), (None, None)))
    user = owner.user(allow(["s3:ListBucket*", "s3:GetObject", "s3:GetObjectVersion"]))
    equal((user.search({"tag:team": "*"}), "tags" in user.page()["objects"][0]), ([], False))
    equal((user.details({"versions": ""})["a/cat.jpg"], owner.details({"versions": ""})["secret/plan.txt"]), (("Ana", None), ("Bo", "code=swordfish&team=red")))
    user = owner.user(allow("s3:GetObject"), allow("s3:ListBucket", Condition={"StringLike": {"s3:prefix": "a/*"}}))
    equal((user.get({"search": ""}).status, user.search({"prefix": "a/c"}), user.find(place="/a/c")), (403, ["a/cat.jpg"], ["a/cat.jpg"]))
    user.command("find", owner.bucket, fails="s3:ListBucket")
    user = owner.user(allow("s3:*", Condition={"StringLike": {"s3:prefix": "a/*"}}))
    equal((user.search({"prefix": "a/"}), user.details({"prefix": "a/"})["a/cat.jpg"]), ([], (None, None)))
    equal(owner.get({"search": ""}, sign=False).status, 403)


@check
def a_past_state_can_be_searched_with_the_right_to_read_it(site):
    owner = site.library()
    owner.command("bucket", "history", owner.bucket, "--keep", "1h")
    owner.command("bucket", "snapshot", "create", owner.bucket, "v1")
    then = datetime.now(UTC).isoformat()
    time.sleep(0.002)  # The history counts milliseconds.
    owner.s3.delete_object(**owner.where, Key="a/cat.jpg")
    equal([owner.find("--tag", "kind", *at) for at in [[], ["--at", "v1"], ["--at", then]]], [[], ["a/cat.jpg"], ["a/cat.jpg"]])
    user = owner.user(allow("s3:*"))
    user.command("find", owner.bucket, "--at", "v1", fails="history:Read")
    owner.bucket = user.bucket = f"{owner.bucket}--at--v1"
    equal((owner.search({"tag:kind": "pet"}), user.get({"search": ""}).status), (["a/cat.jpg"], 403))


if __name__ == "__main__":
    main(Site, [started])
