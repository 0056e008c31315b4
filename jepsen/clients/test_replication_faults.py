"""Bucket replication while either side hangs, is down or is killed. Run: test_replication_faults.py BINARY [WORD]"""

import contextlib
import json
from concurrent.futures import ThreadPoolExecutor

import launcher
from botocore.exceptions import BotoCoreError, ClientError
from replicas import (
    MIB,
    SIZES,
    TARGET,
    Bucket,
    Sites,
    assert_same,
    eventually,
    put_parts,
    start,
    write_many,
)
from stolen_disk import written_ranges
from suite import check, equal
from tenants import main, metrics


def problems(bucket):
    status = json.loads(bucket.run("status", "--json").stdout)
    return [problem["summary"] for problem in status["problems"] if "replication target" in problem["summary"]]


@check
def a_destination_that_hangs_delays_no_client_and_no_other_destination(sites):
    source, hanging = sites.versioned()
    healthy, link = hanging.sibling().versioned(), sites.link(hanging)
    source.replicate(hanging, url=link.url)
    source.replicate(healthy, name="healthy")
    link.is_open.clear()
    linked_bytes = link.received_bytes
    source.put("first")
    eventually(lambda: link.received_bytes > linked_bytes, True, "a request in flight")
    for size in SIZES * 5:
        source.put("k", size)
    eventually(healthy.versions, source.versions())
    # No error means that all of this has happened during the first request.
    backlog = source.status()["destinations"][0]["backlog"]
    equal([backlog["events"], backlog["last_error"], source.state("k"), hanging.listing()], [21, None, "PENDING", []])
    link.is_open.set()
    source.settle()
    equal([hanging.listing(), source.state("k")], [source.listing(), "COMPLETED"])


@check
def no_secret_key_of_a_target_is_shown_logged_or_stored(sites):
    source, destination = Bucket(start(sites.new_node(), ASHLAR_LOG="debug")).versioned(), sites.new_account(1).versioned()
    key = destination.user({"Effect": "Allow", "Action": "s3:*", "Resource": "*"})
    shown = [source.add_target(key), source.command("target", "test", TARGET), source.add_rule(destination)]
    assert "acknowledged the test." in shown[1], shown[1]
    for size in SIZES:
        source.put("k", size)
    source.settle()
    shown.append(source.replication("compare"))
    url = destination.url.replace("//", f"//{key.keys[0]}:{key.keys[1].replace('/', '')}@")
    shown.append(source.command("target", "add", "bad", url, "--store-access-key", key.keys[0], ASHLAR_TARGET_PASSWORD=key.keys[1], fails=""))

    destination.client("iam").delete_access_key(UserName=key.name, AccessKeyId=key.keys[0])
    source.put("k")
    eventually(lambda: "InvalidAccessKeyId" in (source.backlog()["last_error"] or ""), True, "the error")
    shown += [source.replication(verb, fails="InvalidAccessKeyId") for verb in ("compare", "resync")]
    shown.append(source.command("target", "test", TARGET, fails="InvalidAccessKeyId"))
    for words in ["target", "ls", "--all"], ["status"], ["replication", "status", source.bucket]:
        shown += [source.command(*words), source.command(*words, "--json")]
    shown += [source.add_target(destination, "--replace", "--json"), str(source.s3.get_bucket_replication(**source.where))]
    source.settle()
    assert_same(source, destination, len(SIZES) + 1)
    shown.append(str(metrics(source.node)))
    source.node.kill()

    places = {"output": "".join(shown).encode(), "the destination's log": destination.node.log().encode()}
    places |= {str(file.relative_to(source.node.dir)): b"".join(written_ranges(file)) for file in source.node.dir.rglob("*") if file.is_file()}
    assert any(destination.url.encode() in data for place, data in places.items() if place.startswith("d1")), "the search missed the stored target"
    forms = {key.keys[1], key.keys[1].replace("/", ""), destination.keys[1]}
    equal([place for place, data in places.items() if any(form.encode() in data for form in forms)], [])


@check
def the_other_nodes_send_the_backlog_of_a_dead_leader(sites):
    cluster, destination = [sites.new_node() for _ in range(3)], Bucket(start(sites.new_node())).versioned()
    launcher.start_all(cluster)
    source = Bucket(cluster[0]).versioned()
    source.replicate(destination)
    destination.node.kill()
    write_many(source, "az" * 10)
    source.command("range", "split", "--bucket", source.bucket, "--key", "m")
    eventually(lambda: source.backlog()["events"], 20, "the backlog of both ranges")
    eventually(lambda: any("cannot replicate" in node.log() for node in cluster), True, "a sending node")
    leader = next(node for node in cluster if "cannot replicate" in node.log())
    written = source.listing()
    leader.kill()
    start(destination.node)
    eventually(destination.listing, written)
    survivor = Bucket(cluster[cluster.index(leader) - 1])
    survivor.bucket = source.bucket
    survivor.settle()
    assert_same(survivor, destination, 20)


@check
def every_acknowledged_write_arrives_after_a_kill_of_either_side(sites):
    source, destination = (Bucket(start(sites.new_node())).versioned() for _ in range(2))
    link, written = sites.link(destination), set()
    source.replicate(destination, url=link.url)

    def write(writer):
        with contextlib.suppress(BotoCoreError, ClientError):
            for number in range(1000):
                key = f"{writer}/{number % 5}"
                written.add((key, source.put(key, SIZES[number % len(SIZES)])))

    with ThreadPoolExecutor(3) as pool:
        writers = [pool.submit(write, writer) for writer in range(3)]
        try:
            eventually(lambda: len(destination.listing()) >= 20, True, "replicas")
            destination.node.kill()
            count = len(written)
            eventually(lambda: len(written) >= count + 20, True, "writes without the destination")
            assert not any(writer.done() for writer in writers), "a write has failed"
        finally:
            source.node.kill()
    for bucket in source, destination:
        start(bucket.node)
    source.settle()

    # The next kills interrupt the transfer of an object in parts.
    for number, victim in enumerate([source, destination]):
        link.is_open.clear()
        written.add((f"parts-{number}", put_parts(source.s3, source.at(f"parts-{number}"), [5 * MIB, 5 * MIB, 1])["VersionId"]))
        link.closes_at_bytes = link.received_bytes + 7 * MIB
        link.is_open.set()
        eventually(link.is_open.is_set, False, "an open link")
        victim.node.kill()
        link.is_open.set()
        start(victim.node)
        source.settle()
    equal(written - destination.versions(), set(), "lost writes")
    assert_same(source, destination)
    equal(destination.s3.list_multipart_uploads(**destination.where).get("Uploads", []), [])


@check
def a_dead_destination_is_reported_and_catches_up(sites):
    source, destination = (Bucket(start(sites.new_node())).versioned() for _ in range(2))
    source.replicate(destination)
    source.settle()
    destination.node.kill()
    for size in SIZES * 5:
        source.put("k", size)
    source.add_rule(destination, "--deletes")
    source.replication("compare", fails="cannot reach")
    eventually(lambda: len(problems(source)), 1, "problems in `ashlar status`")
    backlog, [problem] = source.backlog(), problems(source)
    equal([backlog["events"], backlog["is_failing"], source.state("k")], [20, True, "PENDING"])
    assert "refused" in backlog["last_error"].lower() and backlog["lag_ms"] >= 10_000 and TARGET in problem, (backlog, problem)
    for text in source.replication("status"), source.command("target", "ls"):
        assert "failing" in text and backlog["last_error"] in text, text

    def gauges():
        found = metrics(source.node)
        return [value for kind in ("backlog_events", "failing") for name, value in found.items() if name.startswith(f"ashlar_target_{kind}{{")]

    eventually(gauges, [20, 1], "backlog and failure in the metrics")
    start(destination.node)
    source.settle()
    assert_same(source, destination, 20)
    backlog, found = source.backlog(), metrics(source.node)
    equal([backlog["is_failing"], backlog["lag_ms"], source.state("k")], [False, 0, "COMPLETED"])
    assert found['ashlar_replication_items_total{outcome="sent"}'] >= 20 and found["ashlar_replication_bytes_total"] >= 5 * sum(SIZES), found
    eventually(lambda: (problems(source), gauges()), ([], [0, 0]), "problems and metrics")


if __name__ == "__main__":
    main(Sites, [start] * 2)
