"""Site failover between clusters of one node each. Run: test_sites.py BINARY [WORD]"""

import json
import socket
from datetime import UTC, datetime, timedelta
from functools import partial

from paired import EVERYTHING, Clusters, Load, Record, application, stopped
from replicas import (
    CUSTOMER,
    MIB,
    SIZES,
    Bucket,
    Link,
    assert_same,
    eventually,
    in_background,
    put_parts,
    tag_set,
    without_metadata,
)
from suite import check, equal, refused
from tenants import main, metrics
from webhooks import Webhook

UNPAIRED = "unpaired", None, 0
KMS = {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": "app"}
# For each setting, the arguments of its Put operation.
SETTINGS = {
    "bucket_cors": {"CORSConfiguration": {"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]}},
    "bucket_encryption": {"ServerSideEncryptionConfiguration": {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}},
    "bucket_lifecycle_configuration": {"LifecycleConfiguration": {"Rules": [{"ID": "old", "Status": "Enabled", "Filter": {"Prefix": "old/"}, "Expiration": {"Days": 30}}]}},
    "bucket_ownership_controls": {"OwnershipControls": {"Rules": [{"ObjectOwnership": "BucketOwnerPreferred"}]}},
    "bucket_tagging": {"Tagging": tag_set(team="a")},
    "bucket_versioning": {"VersioningConfiguration": {"Status": "Enabled"}},
    "bucket_website": {"WebsiteConfiguration": {"IndexDocument": {"Suffix": "index.html"}}},
    "public_access_block": {"PublicAccessBlockConfiguration": {"BlockPublicAcls": True}},
}


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def deny_all(bucket):
    arn = f"arn:aws:s3:::{bucket.bucket}"
    bucket.s3.put_bucket_policy(**bucket.where, Policy=policy({"Effect": "Deny", "Principal": "*", "Action": "s3:*", "Resource": [arn, f"{arn}/*"]}))


def bucket_names(account):
    return {bucket["Name"] for bucket in account.s3.list_buckets()["Buckets"]}


def read(bucket, key):
    return bucket.s3.get_object(**bucket.at(key))["Body"].read()


def settings(bucket):
    return {name: without_metadata(getattr(bucket.s3, f"get_{name}")(**bucket.where)) for name in [*SETTINGS, "bucket_acl"]}


def identities(account):
    iam = account.client("iam")
    lists = iam.list_users, iam.list_groups, iam.list_roles, partial(iam.list_policies, Scope="Local")
    return [without_metadata(one()) for one in lists] + [account.command("kms", "ls", "--json")]


def quotas(site, account):
    """The quota of the bucket, and the account's limit on buckets."""
    buckets = {bucket["name"]: bucket for bucket in json.loads(site.command("bucket", "ls", "--json"))}
    return buckets[account.bucket]["quota_bytes"], json.loads(site.command("account", "quota", account.name, "--json"))["limits"]["buckets"]


def gauges(site):
    return {name.removeprefix("ashlar_site_"): value for name, value in metrics(site.node).items() if name.startswith("ashlar_site_")}


def conflicts(site):
    return {conflict["bucket"]: conflict["problem"] for conflict in site.site("status")["conflicts"]}


class Populated:
    """An account with every kind of identity, setting and object."""

    def __init__(self, site, hook):
        self.account = account = site.new_account().with_bucket()
        self.hook, iam = hook, account.client("iam")
        for name, arguments in SETTINGS.items():
            getattr(account.s3, f"put_{name}")(**account.where, **arguments)
        site.command("bucket", "quota", account.bucket, "1GiB")
        site.command("account", "quota", account.name, "--buckets", "7")
        account.command("kms", "create", "app")
        account.command("kms", "access", "app", "--require-allow", "true")

        self.reader = account.user({"Effect": "Allow", "Action": "s3:ListBucket", "Resource": "*"})
        self.revoked = account.user(EVERYTHING)
        reading = iam.create_policy(PolicyName="read", PolicyDocument=policy({"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}))["Policy"]["Arn"]
        iam.create_group(GroupName="readers")
        iam.attach_group_policy(GroupName="readers", PolicyArn=reading)
        iam.add_user_to_group(GroupName="readers", UserName=self.reader.name)
        trusted = {"AWS": iam.get_user(UserName=self.reader.name)["User"]["Arn"]}
        trust = policy({"Effect": "Allow", "Principal": trusted, "Action": "sts:AssumeRole"})
        self.role = iam.create_role(RoleName="job", AssumeRolePolicyDocument=trust)["Role"]["Arn"]

        for size in SIZES:
            account.put("sse-s3", size, Tagging="a=b", Metadata={"c": "d"})
        account.put("kms", 20_000, **KMS)
        account.command("kms", "rotate", "app")
        account.put("kms", 300_000, **KMS)
        account.put("customer", 20_000, **CUSTOMER)
        put_parts(account.s3, account.at("parts"), [5 * MIB, 1])
        account.delete("marked")

        self.locked = account.sibling().with_bucket(ObjectLockEnabledForBucket=True)
        self.retained = self.locked.put("k", ObjectLockMode="COMPLIANCE", ObjectLockRetainUntilDate=datetime.now(UTC) + timedelta(days=1))
        self.denied = account.sibling().with_bucket()
        self.denied.put("k")
        deny_all(self.denied)
        self.deleted = account.sibling().with_bucket()
        self.deleted.put("k")
        arn = json.loads(account.command("target", "add", "hook", hook.url, "--json", ASHLAR_TARGET_PASSWORD=account.name))["arn"]
        rules = {"QueueConfigurations": [{"QueueArn": arn, "Events": ["s3:ObjectCreated:*"], "Filter": {"Key": {"FilterRules": [{"Name": "prefix", "Value": account.name}]}}}]}
        account.s3.put_bucket_notification_configuration(**account.where, NotificationConfiguration=rules)

    def verify_copy(self, primary, secondary):
        account, copy, reader = self.account, secondary.view(self.account), secondary.view(self.reader)
        for describe in bucket_names, settings, identities:
            equal(describe(copy), describe(account), describe.__name__)
        for site in primary, secondary:
            equal(quotas(site, account), (1 << 30, 7), "quotas")
        assert_same(account, copy, len(SIZES) + 5)
        equal(read(reader, "sse-s3"), read(account, "sse-s3"))
        refused(403, "AccessDenied", read, reader, "kms")
        refused(403, "AccessDenied", reader.put, "k")
        reader.client("sts").assume_role(RoleArn=self.role, RoleSessionName="test")
        assert_same(self.locked, locked := secondary.view(self.locked), 1)
        refused(403, "AccessDenied", locked.delete, "k", self.retained)
        refused(403, "AccessDenied", read, secondary.view(self.denied), "k")
        assert_same(self.deleted, secondary.view(self.deleted), 1)

        secondary.view(self.revoked).put(account.name)
        eventually(lambda: account.name in [request.key for request in self.hook.acknowledged() if request.message.get("Records")], True, "the event")
        sent = next(request for request in self.hook.acknowledged() if request.message.get("Records") and request.key == account.name)
        equal(sent.headers.get("authorization"), f"Bearer {account.name}")

    def remove_some(self):
        self.account.client("iam").delete_access_key(UserName=self.revoked.name, AccessKeyId=self.revoked.keys[0])
        self.account.s3.delete_bucket_cors(**self.account.where)
        self.account.command("kms", "disable", "app")
        self.denied.s3.delete_bucket_policy(**self.denied.where)
        self.deleted.delete("k")
        self.deleted.s3.delete_bucket(**self.deleted.where)

    def verify_removals(self, secondary):
        copy = secondary.view(self.account)
        refused(403, "InvalidAccessKeyId", secondary.view(self.revoked).put, "k")
        refused(404, "NoSuchCORSConfiguration", copy.s3.get_bucket_cors, **copy.where)
        refused(403, "AccessDenied", read, copy, "kms")
        assert_same(self.denied, secondary.view(self.denied), 1)
        equal(bucket_names(copy), {copy.bucket, self.locked.bucket, self.denied.bucket})


@check
def a_refused_pairing_changes_nothing(clusters):
    first, second = clusters.unpaired()
    first.with_bucket().put("k")
    administrator, closed = first.user(EVERYTHING), clusters.stack.enter_context(socket.socket())
    closed.bind(("127.0.0.1", 0))
    alias = clusters.stack.enter_context(Link(first.node.public, 0))

    def refuses(error, **options):
        first.pair(second, fails=error, **options)
        equal([first.roles(), second.roles()], [UNPAIRED] * 2, f"roles after {error!r}")

    refuses("SignatureDoesNotMatch", keys=(second.keys[0], "a wrong secret key"))
    refuses("InvalidAccessKeyId", keys=first.keys)
    refuses("cannot reach this cluster at --own-url", own_url=f"http://127.0.0.1:{closed.getsockname()[1]}")
    refuses("cannot reach this cluster at --own-url", own_url=f"http://{first.node.admin}")
    refuses("different URLs", own_url=second.url)
    refuses("this cluster itself", url=alias.url, keys=first.keys)
    refuses("--allow-http", url="http://other.invalid:9000")
    refuses("--allow-http", own_url="http://own.invalid:9000")
    words = "site", "pair", second.url, "--own-url", first.url, "--peer-access-key", second.keys[0]
    administrator.command(*words, fails="only the root can pair", ASHLAR_PEER_SECRET_KEY=second.keys[1])
    second.pair(first, fails=f"it has the bucket {first.bucket}")

    second.with_bucket().put("k")
    refuses(f"it has the bucket {second.bucket}")
    equal(second.current_keys(), ["k"])
    second.delete("k")
    second.s3.delete_bucket(**second.where)
    user, iam = second.user(EVERYTHING), second.client("iam")
    refuses("it has accounts, users, keys")
    refuses("AccessDenied", keys=user.keys)
    equal(bucket_names(user), set())
    iam.delete_access_key(UserName=user.name, AccessKeyId=user.keys[0])
    iam.delete_user_policy(UserName=user.name, PolicyName="policy")
    iam.delete_user(UserName=user.name)
    first.export_master_key()
    refuses("master-key export")
    for verb in "promote", "compare", "unpair":
        second.command("site", verb, fails="not paired")

    second.export_master_key()
    first.pair(second)
    first.sync()
    equal([first.roles(), second.roles()], [("primary", "secondary", 1), ("secondary", "primary", 1)])
    assert_same(administrator, second.view(administrator), 1)
    second.pair(first, fails="run the command on the primary")
    for own, other in (first, second), (second, first):
        refused(403, "InvalidAccessKeyId", other.view(own).s3.list_buckets)


@check
def the_secondary_accepts_objects_but_no_configuration(clusters):
    primary, secondary = clusters.paired()
    account = primary.new_account().with_bucket()
    user = account.user(EVERYTHING)
    primary.sync()
    copy = secondary.view(account)
    changes = [partial(getattr(copy.s3, f"put_{name}"), **copy.where, **arguments) for name, arguments in SETTINGS.items()]
    for change in [*changes, partial(deny_all, copy), copy.sibling().with_bucket, partial(copy.s3.delete_bucket, **copy.where)]:
        assert "secondary site" in str(refused(409, "InvalidBucketState", change))
    iam = copy.client("iam")
    for change in partial(iam.create_user, UserName="new"), partial(iam.delete_access_key, UserName=user.name, AccessKeyId=user.keys[0]):
        assert "secondary site" in str(refused(400, "InvalidInput", change))
    copy.command("kms", "create", "app", fails="secondary site")
    for words in ["account", "create", "new"], ["account", "quota", account.name, "--buckets", "7"], ["bucket", "quota", copy.bucket, "1"]:
        secondary.command(*words, fails="secondary site")
    # Applications create their buckets at every start.
    copy.with_bucket()

    for size in SIZES:
        secondary.view(user).put(f"size-{size}", size)
    # The first use creates the account's default key.
    copy.put("kms", ServerSideEncryption="aws:kms")
    secondary.sync()
    assert_same(copy, account, len(SIZES) + 1)
    equal([bucket_names(copy), identities(copy)[:-1]], [{account.bucket}, identities(account)[:-1]])


@check
def replication_rules_neither_show_nor_remove_the_link_between_the_sites(clusters):
    primary, secondary = clusters.paired()
    source = primary.new_account().versioned()
    destination = source.sibling().versioned()
    primary.sync()
    copy = secondary.view(source)

    def has_no_rules(bucket):
        refused(404, "ReplicationConfigurationNotFoundError", bucket.s3.get_bucket_replication, **bucket.where)

    def put_rule(arn):
        rule = {"ID": "own", "Priority": 1, "Status": "Enabled", "Filter": {}, "Destination": {"Bucket": arn}, "DeleteMarkerReplication": {"Status": "Disabled"}}
        source.s3.put_bucket_replication(**source.where, ReplicationConfiguration={"Role": "any", "Rules": [rule]})

    def is_linked():
        written = {(key, bucket.put(key)) for key, bucket in [("primary", source), ("secondary", copy)]}
        primary.sync()
        equal([written - source.versions(), written - copy.versions()], [set()] * 2, "unsent versions")

    for bucket in source, copy:
        has_no_rules(bucket)
        bucket.s3.delete_bucket_replication(**bucket.where)
        bucket.replication("rm", fails="every bucket replicates to the other site")
    refused(400, ("InvalidArgument", "InvalidRequest"), put_rule, f"arn:aws:s3:::@site/{source.bucket}")
    is_linked()

    source.add_target(destination)
    put_rule(f"arn:aws:s3:::far/{destination.bucket}")
    equal([rule["ID"] for rule in source.s3.get_bucket_replication(**source.where)["ReplicationConfiguration"]["Rules"]], ["own"])
    is_linked()
    has_no_rules(copy)
    source.settle()
    assert "primary" in destination.current_keys()

    source.s3.delete_bucket_replication(**source.where)
    has_no_rules(source)
    is_linked()
    primary.compare()


@check
def after_unpairing_both_clusters_keep_their_data_and_are_independent(clusters):
    primary, secondary = clusters.paired()
    account = primary.new_account().versioned()
    account.put("shared")
    with stopped(secondary):
        primary.command("site", "unpair", fails="not in sync")
    primary.sync()
    assert secondary.site("unpair")["is_peer_unpaired"]
    equal([primary.roles(), secondary.roles()], [UNPAIRED] * 2)

    views = {"primary": account, "secondary": secondary.view(account)}
    for bucket in views.values():
        eventually(lambda bucket=bucket: bucket.status()["destinations"], [], "destinations")
    for name, bucket in views.items():
        bucket.put(name)
        own = bucket.sibling().with_bucket()
        equal([bucket.state(name), bucket_names(bucket)], [None, {bucket.bucket, own.bucket}])
    equal([bucket.current_keys() for bucket in views.values()], [["primary", "shared"], ["secondary", "shared"]])
    equal(*(read(bucket, "shared") for bucket in views.values()))
    primary.pair(secondary, fails="must be empty")


@check
def buckets_of_one_name_in_different_accounts_are_never_merged(clusters):
    old, new = clusters.paired()
    loser, winner = old.new_account(), old.new_account()
    winner.bucket = loser.bucket
    old.sync()
    with stopped(new):
        loser.with_bucket().put("old")
        old.kill()
    new.site("promote")
    new.view(winner).with_bucket().put("new")
    old.start()
    eventually(lambda: "different accounts" in conflicts(new).get(winner.bucket, ""), True, "the conflict")
    equal([loser.current_keys(), new.view(winner).current_keys()], [["old"], ["new"]])
    loser.delete("old")
    new.sync()
    assert_same(new.view(winner), winner, 1)
    refused(403, "AccessDenied", loser.current_keys)


@check
def a_planned_handover_and_the_way_back_lose_nothing(clusters):
    first, second = clusters.paired()
    account = first.new_account()
    records = application(account)
    equal([(promotion := first.site("promote"))["was_primary"], promotion["term"]], [True, 1])
    for term, old, new in (2, first, second), (3, second, first):
        # The clients stay at the old primary during the handover.
        with Load(*records) as load:
            load.await_writes(10)
            last = old.view(account).sibling().with_bucket().user(EVERYTHING)
            promotion = new.site("promote")
            equal([promotion["was_primary"], promotion["handover_error"], promotion["term"]], [False, None, term])
            refused(409, "InvalidBucketState", last.sibling().with_bucket)
            new.view(last).put("k")
            new.view(last).sibling().with_bucket()
            load.await_writes(10)
        new.sync()
        equal([new.roles(), old.roles(), old.site("status")["discarded"]], [("primary", "secondary", term), ("secondary", "primary", term), []])
        equal(last.current_keys(), ["k"])
        for record in records:
            record.move_to(new)
    equal([len(bucket_names(account)), first.compare()], [6, second.compare()])
    for record in records:
        record.verify(first)
        record.verify(second)


@check
def existing_and_later_identities_buckets_and_objects_follow(clusters):
    primary, secondary = clusters.unpaired()
    hook = clusters.stack.enter_context(Webhook()).start()
    for site in primary, secondary:
        site.export_master_key()
    existing = Populated(primary, hook)
    primary.pair(secondary)
    later = Populated(primary, hook)
    primary.sync()
    # This includes the buckets that nobody may read.
    equal(primary.compare(), 2 * (len(SIZES) + 8))
    for account in existing, later:
        account.verify_copy(primary, secondary)
        account.remove_some()
    secondary.sync()
    for account in existing, later:
        account.verify_removals(secondary)
    equal(secondary.compare(), 2 * (len(SIZES) + 8))


@check
def only_the_site_that_accepts_a_write_sends_its_notification(clusters):
    primary, secondary = clusters.paired()
    hook = clusters.stack.enter_context(Webhook()).start()
    tenant = primary.new_account().versioned()
    arn = json.loads(tenant.command("target", "add", "hook", hook.url, "--json"))["arn"]
    rule = {"QueueArn": arn, "Events": ["s3:ObjectCreated:*"]}
    tenant.s3.put_bucket_notification_configuration(**tenant.where, NotificationConfiguration={"QueueConfigurations": [rule]})
    primary.sync()
    tenant.put("k", 1)
    primary.sync()
    # The events of a key are ordered, so one for the replica would precede this one.
    secondary.view(tenant).put("k", 2)

    def sizes():
        events = {request.id: request.object["size"] for request in hook.acknowledged() if request.message.get("Records")}
        return sorted(events.values())

    eventually(lambda: set(sizes()), {1, 2})
    equal(sizes(), [1, 2])


@check
def retentions_and_their_bypasses_follow_and_no_lock_is_invented(clusters):
    primary, secondary = clusters.paired()
    bucket = primary.new_account().with_bucket(ObjectLockEnabledForBucket=True)
    copy, tomorrow = secondary.view(bucket), datetime.now(UTC).replace(microsecond=0) + timedelta(days=1)
    wanted = {mode: {"Mode": mode, "RetainUntilDate": tomorrow} for mode in ("COMPLIANCE", "GOVERNANCE")} | {"removed": {}}
    lock = {"ObjectLockMode": "GOVERNANCE", "ObjectLockRetainUntilDate": datetime(2099, 1, 1, tzinfo=UTC)}
    versions = {key: bucket.put(key, **lock) for key in [*wanted, "deleted"]}
    primary.sync()
    for key, retention in wanted.items():
        bucket.s3.put_object_retention(**bucket.at(key), Retention=retention, BypassGovernanceRetention=True)
        copy.s3.put_object_tagging(**copy.at(key), Tagging=tag_set(a="b"))
    copy.delete("deleted", versions["deleted"], BypassGovernanceRetention=True)
    primary.sync()
    for key, retention in wanted.items():
        found = copy.s3.head_object(**copy.at(key))
        equal([found.get("ObjectLockMode"), found.get("ObjectLockRetainUntilDate")], [retention.get("Mode"), retention.get("RetainUntilDate")], key)
    assert_same(bucket, copy, 3)
    equal([primary.compare(), secondary.compare()], [3, 3])


@check
def a_version_that_is_deleted_and_locked_concurrently_can_be_kept_as_a_copy(clusters):
    first, second = clusters.paired()
    bucket = first.new_account().with_bucket(ObjectLockEnabledForBucket=True)
    copy, until = second.view(bucket), datetime.now(UTC) + timedelta(days=1)
    version = bucket.put("k", ObjectLockMode="GOVERNANCE", ObjectLockRetainUntilDate=until)
    first.sync()
    second.kill()
    bucket.delete("k", version, BypassGovernanceRetention=True)
    with stopped(first):
        second.start()
        copy.s3.put_object_retention(**copy.at("k"), Retention={"Mode": "COMPLIANCE", "RetainUntilDate": until}, BypassGovernanceRetention=True)
    lock = {"ObjectLockMode": "COMPLIANCE", "ObjectLockRetainUntilDate": until}
    kept = copy.s3.copy_object(**copy.at("k"), CopySource=copy.at("k", version), **lock)["VersionId"]
    eventually(lambda: [entry["VersionId"] for entry in bucket.listing()], [kept], "versions")
    equal(read(bucket, "k"), copy.s3.get_object(**copy.at("k", version))["Body"].read())
    assert not first.site("status")["is_in_sync"]


@check
def object_acls_and_their_revocation_follow(clusters):
    primary, secondary = clusters.paired()
    bucket, stranger = primary.new_account().with_bucket(ObjectOwnership="ObjectWriter"), primary.new_account()
    bucket.s3.delete_public_access_block(**bucket.where)
    copy, stranger.bucket = secondary.view(bucket), bucket.bucket
    for size in SIZES:
        bucket.put(str(size), size, ACL="public-read")
    put_parts(bucket.s3, bucket.at("parts"), [5 * MIB, 1], ACL="public-read")
    primary.sync()
    for key in bucket.current_keys():
        equal(*(without_metadata(view.s3.get_object_acl(**view.at(key))) for view in (bucket, copy)))
        equal(read(secondary.view(stranger), key), read(bucket, key))
        copy.s3.put_object_acl(**copy.at(key), ACL="private")
    primary.sync()
    for key in bucket.current_keys():
        refused(403, "AccessDenied", read, stranger, key)
    equal([primary.compare(), secondary.compare()], [len(SIZES) + 1] * 2)


@check
def the_undelivered_events_of_a_lost_site_are_reported_until_it_returns(clusters):
    old, new = clusters.paired()
    hook = clusters.stack.enter_context(Webhook()).start()
    tenant = old.new_account().with_bucket()
    arn = json.loads(tenant.command("target", "add", "hook", hook.url, "--json"))["arn"]
    rule = {"QueueArn": arn, "Events": ["s3:ObjectCreated:*"]}
    tenant.s3.put_bucket_notification_configuration(**tenant.where, NotificationConfiguration={"QueueConfigurations": [rule]})
    hook.respond = lambda _: 503
    tenant.put("k")
    old.sync()

    def reports_loss():
        [target] = json.loads(new.view(tenant).command("target", "ls", "--json"))["targets"]
        return target["backlog"]["last_loss_ms"] is not None

    assert not reports_loss()
    with stopped(old):
        assert "Notification events" in new.command("site", "promote")
        assert reports_loss()
        hook.respond = lambda _: 200
    eventually(lambda: [request.key for request in hook.acknowledged() if request.message.get("Records")], ["k"], "events")
    eventually(reports_loss, False)
    for site in old, new:
        site.sync()
        equal(site.site("promote")["handover_error"], None)
    assert not reports_loss()
    old.kill()
    eventually(reports_loss, True, "a loss after a handover")
    new.site("unpair", "--force")
    eventually(lambda: new.view(tenant).status()["destinations"], [], "destinations")
    assert reports_loss()


@check
def a_pairing_without_an_answer_has_an_unknown_outcome(clusters):
    first, second = clusters.unpaired()
    listener = clusters.stack.enter_context(socket.create_server(("127.0.0.1", 0)))

    def hang_up():
        with listener.accept()[0] as connection:
            connection.recv(MIB)

    in_background(hang_up)
    first.pair(second, url=f"http://127.0.0.1:{listener.getsockname()[1]}", fails="unknown whether the other cluster is paired")


@check
def access_logs_omit_the_replication_between_the_sites(clusters):
    """Otherwise each site would log the other's log objects, without end."""
    primary, secondary = clusters.paired()
    tenant = primary.new_account().with_bucket()
    tenant.s3.put_bucket_logging(**tenant.where, BucketLoggingStatus={"LoggingEnabled": {"TargetBucket": tenant.bucket, "TargetPrefix": "logs/"}})
    primary.sync()
    tenant.put("k", 1)
    primary.sync()
    copy = secondary.view(tenant)
    last = copy.s3.head_object(**copy.at("k"))["ResponseMetadata"]["RequestId"]

    def logs():
        return "".join(read(copy, one["Key"]).decode() for one in copy.s3.list_objects_v2(**copy.where, Prefix="logs/").get("Contents", []))

    eventually(lambda: [text in logs() for text in [last, "REST.PUT.OBJECT k "]], [True, True], "the records of both sites")
    assert ".REPLICA" not in logs()


@check
def a_deleted_bucket_with_objects_at_the_secondary_is_a_conflict_until_it_is_merged_or_emptied(clusters):
    primary, secondary = clusters.paired()
    kept = primary.new_account().versioned()
    emptied, other = kept.sibling().with_bucket(), kept.sibling().with_bucket()
    primary.sync()
    primary.kill()
    version = secondary.view(kept).put("k", 20_000)
    secondary.view(emptied).put("k")
    with stopped(secondary):
        primary.start()
        for bucket in kept, emptied:
            bucket.s3.delete_bucket(**bucket.where)

    for site in secondary, primary:
        eventually(lambda site=site: set(conflicts(site)), {kept.bucket, emptied.bucket}, "conflicts")
        assert f"ashlar site merge {kept.bucket}" in conflicts(site)[kept.bucket]
        site.command("site", "status", "--wait", "0", fails="not in sync")
        site.command("site", "compare", fails="see `ashlar site status`")
    other.put("k")
    eventually(secondary.view(other).current_keys, ["k"], "objects of a bucket without a conflict")
    for site in primary, secondary:
        eventually(partial(gauges, site), {"primary": site is primary, "term": 1, "conflicts": 2, "failing_seconds": 0}, "metrics")
    equal(bucket_names(kept), {other.bucket})

    primary.command("site", "merge", kept.bucket, fails="run the command on the secondary")
    secondary.command("site", "merge", other.bucket, fails="has no conflict")
    secondary.view(emptied).delete("k")
    secondary.command("site", "merge", kept.bucket)
    secondary.sync()
    equal([bucket_names(kept), bucket_names(secondary.view(kept))], [{kept.bucket, other.bucket}] * 2)
    equal(kept.versions(), {("k", version)})
    kept.put("later")
    primary.sync()
    assert_same(kept, secondary.view(kept), 2)
    equal(primary.compare(), 3)


@check
def every_acknowledged_write_is_on_both_sites_after_a_failover_and_the_return_of_the_old_primary(clusters):
    old, new = clusters.paired()
    account = old.new_account()
    versioned, plain = application(account)
    user = versioned.bucket
    for key in "deleted-at-old", "deleted-at-new", "overwritten-at-both", "overwritten-at-both-and-deleted":
        plain.put(key)
    removed_at_old, removed_at_new = versioned.put("k"), versioned.put("k")
    old.sync()

    with Load(versioned, plain) as load:
        load.await_writes(20)
        eventually(lambda: len(new.view(user).listing()) >= 6, True, "replicas of the load")
        # Nothing that follows reaches the secondary.
        new.kill()
        unsent = versioned.put("unsent", 300_000)
        versioned.delete_version("k", removed_at_old)
        plain.delete("deleted-at-old")
        for key in "overwritten-at-both", "overwritten-at-both-and-deleted", "unseen-by-the-delete":
            plain.put(key)
        only_at_old, at_both = Record(user.sibling().versioned()), Record(user.sibling().versioned())
        only_at_old.put("k")
        at_both.put("k")
        at_both.put("old")
        newcomer = old.new_account().versioned()
        newcomer.command("kms", "create", "app")
        newcomer.put("k", 20_000, **KMS)
        encrypted = read(newcomer, "k")
        discarded_user = account.user(EVERYTHING)
        user.s3.put_bucket_tagging(**user.where, Tagging=tag_set(discarded="yes"))
        load.await_writes(20)
        load.interrupt(old.kill)

    promotion = new.start().site("promote")
    assert promotion["term"] == 2 and promotion["handover_error"], promotion
    for record in versioned, plain, at_both:
        record.fail_over_to(new)
    equal(bucket_names(versioned.bucket), {versioned.bucket.bucket, plain.bucket.bucket})
    equal({("unsent", unsent), ("k", removed_at_old)} & versioned.bucket.versions(), {("k", removed_at_old)}, "versions before the return")
    versioned.delete_version("k", removed_at_new)
    for key in "overwritten-at-both", "overwritten-at-both-and-deleted":
        plain.put(key)
    for key in "deleted-at-new", "overwritten-at-both-and-deleted", "unseen-by-the-delete":
        plain.delete(key)
    at_both.bucket.versioned()
    at_both.put("k")
    at_both.put("new")
    later_user = new.view(account).user(EVERYTHING)
    only_at_new = Record(later_user.sibling().with_bucket())
    only_at_new.put("k")
    with Load(versioned, plain) as load:
        load.await_writes(20)
    eventually(lambda: (found := gauges(new)) | {"failing_seconds": found.get("failing_seconds", 0) > 0}, {"primary": 1, "term": 2, "conflicts": 0, "failing_seconds": True})
    new.command("site", "status", "--wait", "0", fails="not in sync")
    with Load(versioned, plain) as load:
        old.start()
        eventually(old.roles, ("secondary", "primary", 2), "roles")
        load.await_writes(10)

    new.sync()
    equal(new.compare(), old.compare())
    for site in old, new:
        for record in versioned, plain, only_at_old, only_at_new, at_both:
            record.verify(site)
        equal([key for key in site.view(plain.bucket).current_keys() if not key.startswith("load/")], ["overwritten-at-both", "unseen-by-the-delete"])
        refused(403, "InvalidAccessKeyId", site.view(discarded_user).s3.list_buckets)
        refused(404, "NoSuchTagSet", site.view(user).s3.get_bucket_tagging, **user.where)
    discarded = old.site("status")["discarded"]
    for name in discarded_user.name, discarded_user.keys[0], user.bucket:
        assert any(name in change for change in discarded), (name, discarded)
    equal(new.site("status")["discarded"], [])

    # The adopted account has no keys.
    key = json.loads(new.command("key", "create", "--own", "--account", newcomer.name, "--json"))
    adopted = Bucket(new.node, (key["access_key"], key["secret_key"]))
    adopted.bucket = newcomer.bucket
    equal(read(adopted, "k"), encrypted)
    new.sync()
    assert_same(adopted, old.view(adopted), 1)


if __name__ == "__main__":
    main(Clusters, [])
