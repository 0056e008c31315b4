"""Site failover in `ashlar demo --sites 2`, and of sites that are restored from a backup. Run: test_sites_demo.py BINARY [WORD]"""

import contextlib
import http.client
import json
from functools import partial
from types import SimpleNamespace

import launcher
import raw
from deployment import main
from paired import EVERYTHING, Load, Record, Site, application, own_clusters
from replicas import MIB, SIZES, Link, Relay
from suite import check, equal, refused

PORT = 27800


class Demo(launcher.Demo):
    def running(self):
        """The number of running nodes in each site."""
        return [sum(node["pid"] != 0 for node in site["nodes"]) for site in json.loads(self.ashlar("demo", "ls", "--json"))["sites"]]


class HandoverRelay(Relay):
    """Passes a request to step down on, and drops its response."""

    is_muted = False

    def read(self, reader, pieces):
        is_site_request = False
        with contextlib.suppress(OSError):
            while piece := reader.recv(MIB):
                if reader is self.request:
                    is_site_request |= b"?ashlar-site" in piece
                    # The sender's last three flags, and query 4; see docs/formats/sites.md.
                    self.is_muted |= is_site_request and piece.endswith(bytes([1, 0, 0, 4]))
                if reader is self.request or not self.is_muted:
                    pieces.put((0, piece))
        pieces.put(None)


def site_of(facts):
    """Its clients use the second gateway, and the other site uses the first."""
    admin = next(url for node, url in zip(facts["nodes"], facts["admin"], strict=True) if "gateway" in node["roles"])
    gateway = SimpleNamespace(public=facts["endpoints"][1].removeprefix("http://"), admin=admin.removeprefix("http://"))
    return Site(gateway, (facts["access_key"], facts["secret_key"]))


def restore(site):
    site.kill()
    site.node.wipe("d1/node/meta")
    site.node.ask("cluster", "snapshot", "restore", "backup")
    site.start()


@check
def the_demo_fails_over_under_load_and_hands_back(clusters):
    demo = clusters.stack.enter_context(Demo(PORT, "--sites", "2", **launcher.KEYS))
    first, second = map(site_of, demo.facts["sites"])
    equal([first.keys, demo.running(), first.roles()], [second.keys, [6, 6], ("primary", "secondary", 1)])
    records = application(first.new_account())
    first.sync()
    with Load(*records) as load:
        load.await_writes(100)
        load.interrupt(partial(demo.ashlar, "demo", "kill", "site-1"))
    equal(demo.running(), [0, 6])

    assert "This site is now the primary (term 2)" in demo.ashlar("site", "promote")
    for record in records:
        record.fail_over_to(second)
    later = Record(records[0].bucket.sibling().versioned())
    records += (later,)
    with Load(*records) as load:
        load.await_writes(50)
    demo.ashlar("demo", "start", "site-1")
    with Load(*records) as load:
        load.await_writes(50)
    demo.ashlar("site", "status", "--wait", "180")
    equal([demo.running(), first.roles()], [[6, 6], ("secondary", "primary", 2)])
    assert "no differences" in demo.ashlar("site", "compare")
    for record in records:
        record.verify(first)
        record.verify(second)

    assert "The other site is the secondary" in demo.ashlar("site", "promote")
    first.sync()
    equal([second.roles(), second.compare()], [("secondary", "primary", 3), first.compare()])
    equal([demo.stop(), demo.running()], [0, [0, 0]])


def back_up_and_change(primary, site):
    """Saves a backup of `site` between two rounds of changes. Returns their records, and a key that the second round has revoked."""
    account = primary.new_account()
    versioned, plain = application(account)
    revoked = account.user(EVERYTHING)
    removed = versioned.put("removed")
    for record in versioned, plain:
        for key in "kept", "overwritten", "deleted":
            record.put(key, 20_000)
    primary.sync()
    site.node.ask("cluster", "snapshot", "save", "backup", "--keep-deleted")

    later = Record(account.user(EVERYTHING).sibling().versioned())
    account.client("iam").delete_access_key(UserName=revoked.name, AccessKeyId=revoked.keys[0])
    versioned.delete_version("removed", removed)
    for record in versioned, plain, later:
        record.put("overwritten")
        record.delete("deleted")
        for size in SIZES:
            record.put(f"size-{size}", size)
    primary.sync()
    return [versioned, plain, later], revoked


def verify(primary, secondary, records, revoked):
    primary.sync()
    equal([primary.roles()[:2], primary.compare()], [("primary", "secondary"), secondary.compare()])
    for site in primary, secondary:
        refused(403, "InvalidAccessKeyId", site.view(revoked).s3.list_buckets)
        for record in records:
            record.verify(site)


@check
def a_secondary_that_is_restored_from_a_backup_gets_everything_again(clusters):
    primary, secondary = clusters.paired()
    changes = back_up_and_change(primary, secondary)
    restore(secondary)
    secondary.command("cluster", "confirm-restore")
    verify(primary, secondary, *changes)


@check
def a_restored_primary_gets_everything_again_if_the_secondary_is_promoted_before_the_confirmation(clusters):
    old, new = clusters.paired()
    changes = back_up_and_change(old, old)
    restore(old)
    equal(new.site("promote")["term"], 2)
    old.command("cluster", "confirm-restore")
    verify(new, old, *changes)


@check
def a_promotion_that_times_out_has_an_unknown_outcome_and_can_be_repeated(clusters):
    old, new = clusters.unpaired()
    link = clusters.stack.enter_context(Link(old.node.public, 0))
    link.RequestHandlerClass = HandoverRelay
    for site in old, new:
        site.export_master_key()
    old.pair(new, own_url=link.url)
    old.sync()
    path, body = "/api/v1/site/promote", b'{"force": false}'
    headers = raw.signed_headers(SimpleNamespace(region="us-east-1"), "POST", f"http://{new.node.admin}{path}", {}, body, keys=new.keys)
    with contextlib.closing(http.client.HTTPConnection(new.node.admin, timeout=90)) as connection:
        connection.request("POST", path, body, headers)
        response = connection.getresponse()
        error = response.read().decode()
    equal(new.roles(), ("secondary", "secondary", 1), error)
    equal(new.site("promote")["handover_error"], None)
    new.sync()
    equal(new.roles(), ("primary", "secondary", 2))
    equal([response.status, "OutcomeUnknown" in error], [504, True], error)


if __name__ == "__main__":
    main(own_clusters)
