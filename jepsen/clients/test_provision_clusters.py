"""`server --provision` at a secondary site, after a restore or an outage, and on nodes with one role: test_provision_clusters.py BINARY [WORD]."""

import shutil

from deployment import main
from launcher import ASHLAR, ENV, KEYS, peers, run, site, wait
from suite import CHECKS, check, equal
from test_provision import (
    SECRETS,
    SMALL,
    apply,
    buckets,
    changes,
    health,
    status,
    write,
)

CHECKS.clear()  # Importing test_provision has registered its checks.


@check
def a_secondary_site_skips_the_file(new):
    primary, secondary = new().start(), new().start()
    changes(primary.ready(), SMALL)
    urls = f"http://{secondary.ready().public}", "--own-url", f"http://{primary.public}", "--allow-http"
    peer = {"ASHLAR_PEER_SECRET_KEY": KEYS["ASHLAR_ROOT_SECRET_KEY"]}
    run(ASHLAR, "site", "pair", *urls, "--peer-access-key", "admin", "--member", primary.disks, env=ENV | peer)
    wait("the copy", lambda: buckets(secondary.s3))
    assert "secondary site" in apply(secondary, "[buckets.own]").stderr
    secondary.stop()
    secondary.start("--provision", write(secondary, "[buckets.own]")).ready().says("is skipped")
    equal((buckets(secondary.s3), health(secondary)["remarks"]), (["photos"], []))
    exported = primary.ask("export")
    assert "Not exported: the pairing" in exported
    equal(changes(primary, exported), [])


@check
def a_restored_cluster_serves_and_leaves_the_file_to_the_operator(new):
    node = new()
    node.start("--provision", write(node, SMALL), **SECRETS).ready()
    node.ask("backup", "save", node.dir / "backup")
    node.stop()
    shutil.move(node.dir / "d1/node/meta", node.dir / "meta.old")
    node.ask("backup", "restore", node.dir / "backup")
    node.start("--provision", write(node, SMALL + "[buckets.added]"), **SECRETS).ready()
    assert any(remark.startswith("set-up") and "confirm-restore" in remark for remark in health(node)["remarks"]), health(node)
    equal(buckets(node.s3), ["photos"])
    node.ask("key", "rm", "app")
    node.ask("cluster", "confirm-restore")
    node.says("changes are pending")
    equal(changes(node, SMALL + "[buckets.added]"), ["create bucket added", "create key app for user app"])
    wait("the end of the remark", lambda: not any(remark.startswith("set-up") for remark in health(node)["remarks"]))


@check
def a_key_that_is_deleted_during_an_outage_is_not_restored(new):
    first, second = new(), new()
    first.start("--provision", write(first, SMALL), **SECRETS).ready()
    [source] = first.members()
    (second.dir / "node.toml").write_text(f'dir = "{second.dir}/node"\nroles = ["meta"]')
    (second.dir / "token").write_text(first.token())
    flags = "--config", "node.toml", "--join", first.internal, "--token-file", "token"
    second.start(*flags)
    wait("readiness", second.is_ready)
    [target] = set(first.members()) - {source}
    # The root stays available, but the bucket's range does not.
    for data_range in range(1, 9):
        first.ask("range", "move", str(data_range), "--from", str(source), "--to", str(target), "--wait")
    second.kill()
    first.stop()
    first.start("--provision", write(first, SMALL), **SECRETS).says("cannot apply the set-up yet")
    first.ask("key", "rm", "app")
    second.start(*flags)
    # An attempt that began before the deletion finds nothing to change.
    outcomes = "changes are pending", "setup.toml is unchanged", "setup.toml was applied"
    wait("the end of the set-up", lambda: any(outcome in first.log() for outcome in outcomes))
    first.ready()
    equal(changes(first, SMALL), ["create key app for user app"])


@check
def a_restarted_node_is_live_during_an_outage(new):
    nodes = [new() for _ in range(3)]
    flags = peers(nodes), "--provision", write(nodes[0], SMALL)
    for node in [node.start(*flags, **SECRETS) for node in nodes]:
        node.ready()
    for node in nodes:
        node.kill()
    alone = nodes[0].start(*flags, **SECRETS)
    equal(wait("the first answer", lambda: status(alone.public, "/minio/health/live")), 503)
    wait("liveness", lambda: status(alone.public, "/minio/health/live") == 200)
    assert not alone.is_ready()


@check
def a_node_with_any_role_applies_the_file(new):
    first = new().start().ready()
    for role in "gateway", "data":
        node = new()
        disks = f'data.disks = ["{node.dir}/disk"]' if role == "data" else ""
        (node.dir / "node.toml").write_text(f'dir = "{node.dir}/node"\nroles = ["{role}"]\n{disks}')
        (node.dir / "token").write_text(first.token())
        file = write(node, f"[buckets.{role}]\ntags.role = '{role}'")
        node.start("--config", "node.toml", "--join", first.internal, "--token-file", "token", "--provision", file)
        wait("readiness", node.is_ready)
        equal(first.s3.get_bucket_tagging(Bucket=role)["TagSet"], [{"Key": "role", "Value": role}])


@check
def a_repeated_revocation_fails_until_it_is_archived(new):
    first, data = new(), new()
    (first.dir / "node.toml").write_text(f'dir = "{first.dir}/d1/node"\nroles = ["meta", "gateway"]')
    (data.dir / "node.toml").write_text(f'dir = "{data.dir}/node"\nroles = ["data"]\ndata.disks = ["{data.dir}/disk"]')
    first.start("--config", "node.toml").says("cluster bootstrapped")
    (data.dir / "token").write_text(first.token())
    flags = "--config", "node.toml", "--join", first.internal, "--token-file", "token"
    data.start(*flags)
    wait("readiness", first.is_ready)
    changes(first, SMALL)
    data.kill()
    revocation = SMALL.replace("}]", ", active = false }]")
    for _ in range(2):
        done = apply(first, revocation)
        assert "a recovery could undo it" in done.stderr, done
    data.start(*flags)
    wait("the archive", lambda: apply(first, revocation).stdout == "No changes.\n")


if __name__ == "__main__":
    main(site)
