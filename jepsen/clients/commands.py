"""What an operator sees of a cluster with the ashlar command. Run: commands.py DEMO.json [WORD]"""

import json
import os
import signal
import subprocess
import tempfile
import time
import urllib.request

from suite import check, content, equal, main, refused

ASHLAR = os.path.abspath("target/debug/ashlar")


def ashlar(cluster, *words, member=None, fails=False):
    """Runs the command against the first node or `member`; its standard output. With `fails`, its complaint."""
    command = [ASHLAR, *words, "--member", member or cluster.nodes[0]["config"]]
    done = subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)
    if (done.returncode != 0) != fails:
        raise AssertionError(f"ashlar {' '.join(words)} ended with {done.returncode}: {done.stderr[:400]}")
    return done.stderr if fails else done.stdout


def told(cluster, *words):
    """What the command says as JSON."""
    return json.loads(ashlar(cluster, *words, "--json"))


def patiently(cluster, *words):
    """The same, said again while the cluster is not done with something of before."""
    for _ in range(60):
        try:
            return told(cluster, *words)
        except AssertionError:
            time.sleep(1)
    return told(cluster, *words)


def until_all_know(cluster):
    """A new cluster agrees on what this release brings; until then that is refused."""
    for _ in range(60):
        versions = told(cluster, "meta", "versions")
        if min(versions["root"], versions["ranges"]) >= 5 and not versions["ranges_behind"]:
            return
        time.sleep(1)


@check
def all_nodes_and_disks_are_shown(cluster):
    nodes = json.loads(ashlar(cluster, "node", "ls", "--json"))
    equal([node["state"] for node in nodes], ["up"] * 6, "states of nodes")
    equal([node["disks"] for node in nodes], [2] * 6, "disks of nodes")
    disks = json.loads(ashlar(cluster, "disk", "ls", "--json"))
    equal([disk["state"] for disk in disks], ["healthy"] * 12, "states of disks")
    shown = {disk["directory"] for disk in disks}
    equal(shown, {path for node in cluster.nodes for path in node["dirs"][1:]}, "directories")
    assert all(disk["slots"] > 0 for disk in disks), "every disk is home to some slots"


@check
def tables_have_a_line_for_each(cluster):
    equal(len(ashlar(cluster, "node", "ls").splitlines()), 7, "lines of nodes")
    equal(len(ashlar(cluster, "disk", "ls").splitlines()), 13, "lines of disks")


@check
def the_ranges_leave_no_key_out(cluster):
    ranges = json.loads(ashlar(cluster, "range", "ls", "--json"))
    starts = [line["from"] for line in ranges]
    ends = [line["to"] for line in ranges]
    equal([starts[0], ends[-1]], [None, None], "outer edges of the key space")
    equal(ends[:-1], starts[1:], "each range ends where the next one begins")
    equal([len(line["voters"]) for line in ranges], [3] * len(ranges), "voters of ranges")
    equal(len(ashlar(cluster, "range", "ls").splitlines()), len(ranges) + 1, "lines of ranges")


@check
def a_disk_is_drained_and_used_again(cluster):
    disk = json.loads(ashlar(cluster, "disk", "ls", "--json"))[0]["disk"]
    planned = json.loads(ashlar(cluster, "disk", "drain", disk, "--dry-run", "--json"))
    assert planned["slots"] > 0 and not planned["done"], planned
    equal(state_of(cluster, disk), "healthy", "state behind a dry run")
    assert json.loads(ashlar(cluster, "disk", "drain", disk, "--json"))["done"]
    assert state_of(cluster, disk) in ("draining", "drained")
    complaint = ashlar(cluster, "disk", "remove", "no-such-disk", fails=True)
    assert "no-such-disk" in complaint, complaint
    ashlar(cluster, "disk", "undrain", disk)
    equal(state_of(cluster, disk), "healthy", "state of a disk that is used again")
    complaint = ashlar(cluster, "disk", "remove", disk, fails=True)
    assert "drain it first" in complaint, complaint


@check
def what_is_no_new_disk_replaces_none(cluster):
    old = json.loads(ashlar(cluster, "disk", "ls", "--json"))[0]
    complaint = ashlar(cluster, "disk", "replace", old["disk"], "/nowhere", fails=True)
    assert "/nowhere does not exist" in complaint, complaint
    complaint = ashlar(cluster, "disk", "replace", old["disk"], old["directory"], fails=True)
    assert "mount the new disk in another directory" in complaint, complaint
    equal(state_of(cluster, old["disk"]), "healthy", "state of a disk that was not replaced")


def state_of(cluster, disk):
    disks = json.loads(ashlar(cluster, "disk", "ls", "--json"))
    return next(line["state"] for line in disks if line["disk"] == disk)


def paused(cluster):
    jobs = json.loads(ashlar(cluster, "job", "ls", "--json"))
    equal([jobs["silent"], jobs["knows_moves"]], [[], True], "who has answered")
    return {job["work"]: job["paused"] for job in jobs["jobs"] if job["paused"]}


@check
def work_is_paused_for_a_time_and_resumed(cluster):
    until_all_know(cluster)
    equal(paused(cluster), {}, "what is paused")
    ashlar(cluster, "job", "pause", "scrub", "--for", "2h")
    found = paused(cluster)
    assert list(found) == ["scrub"] and 7000 < found["scrub"]["ends_in_seconds"] <= 7200, found
    assert "margin" in ashlar(cluster, "job", "pause", "rebuild").lower()
    equal(sorted(paused(cluster)), ["rebuild", "scrub"], "what is paused")
    for kind in ("scrub", "rebuild"):
        ashlar(cluster, "job", "resume", kind)
    equal(paused(cluster), {}, "what is paused")
    assert "unknown job type" in ashlar(cluster, "job", "pause", "everything", fails=True)


@check
def what_it_means_to_empty_a_node_is_said_and_not_done(cluster):
    node = told(cluster, "node", "ls")[0]["node"]
    planned = told(cluster, "node", "drain", node, "--dry-run")
    assert planned["slots"] > 0 and not planned["done"], planned
    complaint = ashlar(cluster, "node", "remove", node, "--dry-run", fails=True)
    assert "cannot be removed" in complaint and "ashlar node drain" in complaint, complaint
    equal({disk["state"] for disk in told(cluster, "disk", "ls")}, {"healthy"}, "states behind dry runs")


@check
def every_replica_has_visited_its_rows_and_found_them_right(cluster):
    lines = patiently(cluster, "meta", "verify")
    equal({line["finding"] for line in lines if not line["is_right"]}, set(), "findings")
    held = {(line["range"], node) for line in told(cluster, "range", "ls") for node in line["voters"]}
    equal({(line["range"], line["node"]) for line in lines}, held, "replicas that were visited")


@check
def a_replica_is_taken_away_and_comes_again_because_three_are_wanted(cluster):
    line = next(line for line in told(cluster, "range", "ls") if line["leader"] and line["range"] != "root")
    name, gone = line["range"], next(node for node in line["voters"] if node != line["leader"])

    def now(ranges):
        return next(line for line in ranges if line["range"] == name)

    begun = now(told(cluster, "range", "move", name, "--from", gone))
    assert begun["moving"] or gone not in begun["voters"], begun
    for _ in range(60):
        line = now(told(cluster, "range", "ls"))
        if not line["moving"] and len(line["voters"]) == 3:
            return
        time.sleep(1)
    raise AssertionError(f"not held by three nodes again: {line}")


@check
def an_empty_range_gives_its_keys_to_its_neighbour(cluster):
    until_all_know(cluster)
    cluster.client().create_bucket(Bucket="parted")
    for key in ("parted-2", "parted-1"):
        ranges = patiently(cluster, "range", "split", "--bucket", "parted", "--key", key)
    starts = {line["from"]["key"]: line["range"] for line in ranges if line["from"]}
    ranges = patiently(cluster, "range", "merge", starts["parted-1"])
    assert starts["parted-1"] not in [line["range"] for line in ranges], ranges
    assert starts["parted-2"] in [line["range"] for line in ranges], ranges
    the_ranges_leave_no_key_out(cluster)


@check
def a_bucket_takes_no_more_than_its_quota(cluster):
    until_all_know(cluster)
    s3 = cluster.client()
    s3.create_bucket(Bucket="limited")
    (line,) = patiently(cluster, "bucket", "quota", "limited", "1MiB")
    equal(line["quota_bytes"], 1 << 20, "quota")
    s3.put_object(Bucket="limited", Key="fits", Body=content("fits", 700_000))
    more = {"Bucket": "limited", "Key": "more", "Body": content("more", 700_000)}
    refused(403, "QuotaExceeded", s3.put_object, **more)
    (line,) = told(cluster, "bucket", "quota", "limited", "none")
    equal([line["quota_bytes"], line["objects"]], [None, 1], "quota and objects")
    s3.put_object(**more)


@check
def a_bucket_has_a_profile_of_its_own_until_it_has_the_clusters_again(cluster):
    until_all_know(cluster)
    cluster.client().create_bucket(Bucket="profiled")
    ask = ("bucket", "profile", "profiled")
    before = told(cluster, *ask)["now"]
    planned = told(cluster, *ask, "2+1", "--accept", "--dry-run")
    equal([planned["then"]["own"], planned["done"]], [True, False], "what a dry run says")
    equal(told(cluster, *ask)["now"], before, "profile behind a dry run")
    assert "--accept" in ashlar(cluster, *ask, "2+1", fails=True), "it survives less"
    assert told(cluster, *ask, "2+1", "--accept")["done"]
    now = told(cluster, *ask)["now"]
    equal([now["profile"], now["own"]], [{"data": 2, "parity": 1}, True], "its profile")
    assert told(cluster, *ask, "default")["done"]
    equal(told(cluster, *ask)["now"], before, "profile in the end")


@check
def what_survives_what_is_counted_and_any_node_can_be_stopped(cluster):
    s3 = cluster.client()
    s3.create_bucket(Bucket="counted")
    s3.put_object(Bucket="counted", Key="wide", Body=content("wide", 300_000))
    now = ("--age-seconds", "0")
    durability = patiently(cluster, "cluster", "durability", *now)["durability"]
    equal(durability["lost"]["objects"], 0, "lost objects")
    equal(sorted(durability["by_margin"]), ["disk", "node", "zone"], "what may fail")
    table = ashlar(cluster, "cluster", "durability", "--worst", "3")
    for part in ("SURVIVES", "counted 00:00:", "verified", "lowest fault tolerance"):
        assert part in table, table
    for node in cluster.nodes:
        patiently(cluster, "node", "can-stop", node["name"], *now)
    complaint = ashlar(cluster, "node", "can-stop", "no-such-node", fails=True)
    assert "no-such-node" in complaint, complaint
    with urllib.request.urlopen(cluster.admin[0] + "/metrics", timeout=10) as answer:
        page = answer.read().decode()
    for line in ('ashlar_node_can_stop{node="node-1"} 1', 'ashlar_durability_objects{domain="zone",margin="1"}'):
        assert line in page, f"no {line} in the metrics"


@check
def the_metadata_is_saved_and_a_damaged_copy_is_known(cluster):
    with tempfile.TemporaryDirectory() as home:
        backup = os.path.join(home, "backup")
        saved = told(cluster, "cluster", "snapshot", "save", backup)
        assert len(saved["ranges"]) == len(told(cluster, "range", "ls")), saved
        equal(told(cluster, "cluster", "snapshot", "verify", backup), saved, "what is read")
        paths = [os.path.join(backup, name) for name in os.listdir(backup)]
        with open(max(paths, key=os.path.getsize), "r+b") as file:
            file.seek(-100, os.SEEK_END)
            byte = file.read(1)[0]
            file.seek(-100, os.SEEK_END)
            file.write(bytes([byte ^ 1]))
        ashlar(cluster, "cluster", "snapshot", "verify", backup, fails=True)


@check
def who_is_no_member_is_told_so(cluster):
    complaint = ashlar(cluster, "disk", "ls", member="/nowhere", fails=True)
    assert "/nowhere" in complaint, complaint


def runs(node):
    """Whether a thread of a demo's node is there. The command line ends with the first one: another may still end a write."""
    process = f"/proc/{node['pid']}"
    try:
        with open(f"{process}/cmdline", "rb") as command:
            words = command.read()
        if words:
            return node["config"].encode() in words.split(b"\0")
        return any(lives(f"{process}/task/{thread}") for thread in os.listdir(f"{process}/task"))
    except (FileNotFoundError, ProcessLookupError):
        return False


def lives(thread):
    """Whether it has not ended: one that has stays as a zombie until its parent has asked for it."""
    try:
        with open(f"{thread}/stat", encoding="utf-8") as stat:
            return stat.read().rpartition(")")[2].split()[0] not in "ZX"
    except (FileNotFoundError, ProcessLookupError):
        return False


def until(what, seconds=30):
    """Asks until there is an answer; the last one."""
    deadline = time.monotonic() + seconds
    while not (answer := what()) and time.monotonic() < deadline:
        time.sleep(0.05)
    return answer


@check
def a_demo_that_is_broken_off_while_it_starts_leaves_no_process(_cluster):
    with tempfile.TemporaryDirectory() as home:
        facts = os.path.join(home, "demo", "demo.json")

        def begun():
            if not os.path.exists(facts):
                return []
            with open(facts, encoding="utf-8") as file:
                return [node for node in json.load(file)["nodes"] if node["pid"]]

        command = [ASHLAR, "demo", "--processes", "--port", "9230", "--dir", os.path.dirname(facts)]
        # what names the newest demo lies there, too
        demo = subprocess.Popen(command, env={**os.environ, "TMPDIR": home}, stdout=subprocess.DEVNULL)
        nodes = []
        try:
            nodes = until(begun, seconds=60)
            equal(len(nodes), 6, "nodes that were begun")
            demo.send_signal(signal.SIGINT)
            equal(demo.wait(timeout=30), 0, "how it ended")
            until(lambda: not any(map(runs, nodes)))
            equal([node["name"] for node in nodes if runs(node)], [], "nodes that go on")
        finally:
            # whatever it has come to, nothing of it goes on beside the other checks
            demo.kill()
            demo.wait()
            for node in filter(runs, nodes):
                os.kill(node["pid"], signal.SIGKILL)
            until(lambda: not any(map(runs, nodes)))


# the last one: the others count the disks with which the demo begins
@check
def a_disk_comes_into_a_node_that_runs_and_comes_once(cluster):
    until_all_know(cluster)
    node = cluster.nodes[-1]
    directory = os.path.abspath(node["dirs"][-1]) + "-new"
    os.makedirs(directory)
    words = ("disk", "add", node["name"], directory)
    possible = told(cluster, *words, "--dry-run")
    assert possible["capacity_bytes"] > 0 and not possible["added"], possible
    added, again = told(cluster, *words), told(cluster, *words)
    equal([added["added"], again["added"]], [True, False], "whether it was added")
    equal(again["disk"], added["disk"], "its id")
    equal(state_of(cluster, added["disk"]), "healthy", "its state")


if __name__ == "__main__":
    main()
