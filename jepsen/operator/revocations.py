"""Keys that are revoked shortly before the metadata is lost must stay revoked."""

import json
import secrets
import signal
import time
from functools import partial

import oracle
import steps
from machines import Keys, Node
from model import Unavailable, request
from store import Store, note


def revoke_and_recover(store: Store, is_root: bool, stopped: list[Node], age_seconds: float = 0) -> None:
    """The `stopped` nodes miss the revocation, and are the only ones to keep their metadata."""
    old, new = (store.nodes[0].keys, new_keys()) if is_root else (import_key(store), import_key(store))
    for node in store.nodes:
        store.until("the old key to work", partial(request, node, "GET", "/plain?list-type=2", (200,), keys=old))
    time.sleep(steps.ARCHIVE_SECONDS)
    store.stop(stopped, signal.SIGTERM)
    if is_root:
        rotate_root_key(store, new)
    else:
        store.command("key", "rm", old.access_key)
    time.sleep(age_seconds)
    steps.delete_metadata(store, spared=stopped)
    store.recover()
    store.until("readiness", lambda: oracle.require(store, "ready"))
    note("ashlar cluster confirm-restore")
    store.until("the confirmation", lambda: store.run("cluster", "confirm-restore", f"--member={store.disks[0].path}"))
    for node in store.nodes:
        store.until(f"{node} to accept the new key", partial(expect_only, node, new, old))


def expect_only(node: Node, valid: Keys, revoked: Keys) -> None:
    statuses = [request(node, "GET", "/plain?list-type=2", (200, 403), keys=keys).status for keys in (valid, revoked)]
    assert statuses[1] == 403, f"{node} accepts the revoked key, and answers the valid one with {statuses[0]}"
    if statuses[0] != 200:
        raise Unavailable(f"{node} refuses both keys")


def rotate_root_key(store: Store, keys: Keys) -> None:
    file = store.home / "mnt/root.json"
    file.write_text(json.dumps(keys._asdict()), encoding="utf-8")
    store.command("cluster", "rotate-root-key", f"--from-file={file}")
    for node in store.nodes:
        node.keys = keys


def import_key(store: Store) -> Keys:
    keys, file = new_keys(), store.home / "mnt/secret"
    file.write_text(keys.secret_key, encoding="utf-8")
    flags = f"--id={keys.access_key}", f"--secret-file={file}", "--bucket=plain", "--read"
    store.command("key", "import", f"user-{keys.access_key}", *flags)
    return keys


def new_keys() -> Keys:
    return Keys(secrets.token_hex(8), secrets.token_hex(20))
