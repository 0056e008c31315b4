"""Bucket notifications to Kafka, NATS, RabbitMQ, Redis and PostgreSQL. Run: test_brokers.py BINARY [WORD]"""

import contextlib
import json
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import quote, unquote_plus

import confluent_kafka
import launcher
from botocore.exceptions import BotoCoreError, ClientError
from brokers import (
    HOST,
    MESSAGE_BYTES_MAX,
    USER,
    Nats,
    Postgres,
    RabbitMq,
    Redis,
    client_certificate,
)
from deployment import main
from kafka_cluster import NOT_ENOUGH_REPLICAS, Kafka
from launcher import TIMEOUT_SECONDS, wait
from suite import check, equal
from webhooks import Webhook

BUCKET = "bucket"
ODD_KEYS = ["nul\0", "'); DROP TABLE events; --", 'a b/+%2F"\\u0000', "a\r\nPUB x 0\r\n", "*", "a.>", "\u00e9\U0001f600", "k" * 1024]


class Site:
    """A node with one bucket, and the keys that were written to it."""

    def __init__(self, node, stack):
        self.node, self.stack, self.written = node, stack, set()
        node.start().ready()
        node.s3.create_bucket(Bucket=BUCKET)

    def start(self, kind, **options):
        return self.stack.enter_context(kind(Path(self.stack.enter_context(tempfile.TemporaryDirectory())), **options))

    def target(self, *words, password=None):
        command = [launcher.ASHLAR, "target", *words, "--member", self.node.disks]
        env = launcher.ENV | ({"ASHLAR_TARGET_PASSWORD": password} if password else {})
        return subprocess.run(command, env=env, capture_output=True, text=True, timeout=TIMEOUT_SECONDS, check=False)

    def add(self, broker, name, url, *flags, topic=None, password=None):
        done = self.target("add", name, url, "--topic", topic or broker.topic, "--json", *flags, password=password or broker.password)
        equal(done.returncode, 0, done.stderr)
        return json.loads(done.stdout)["arn"]

    def notify(self, *arns):
        rules = [{"QueueArn": arn, "Events": ["s3:ObjectCreated:*"]} for arn in arns]
        self.node.s3.put_bucket_notification_configuration(Bucket=BUCKET, NotificationConfiguration={"QueueConfigurations": rules})

    def write(self, keys):
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(lambda key: self.node.s3.put_object(Bucket=BUCKET, Key=key), keys))
        self.written.update(keys)

    def delivered(self, broker):
        """Waits for an event for each write, and returns the messages by object key."""
        found = {}

        def is_complete():
            found.clear()
            for stored in broker.read():
                for record in stored.event.get("Records", []):
                    found.setdefault(unquote_plus(record["s3"]["object"]["key"]), []).append(stored)
            return self.written <= found.keys()

        wait("the events", is_complete)
        equal(found.keys() - self.written, set(), "events without a write")
        return found

    def backlog(self):
        [target] = json.loads(self.target("ls", "--json").stdout)["targets"]
        return target["backlog"]

    def queue_up(self, broker, keys, topic=None):
        """Writes while the target's password is wrong, so that the events are then sent in batches."""
        self.notify(self.add(broker, "main", broker.url(), topic=topic, password="not-the-password"))
        self.write(keys)
        self.add(broker, "main", broker.url(), "--replace", topic=topic)

    def accepts(self, name):
        done = self.target("test", name)
        equal(done.returncode, 0, done.stderr)

    def refuses(self, name, cause):
        done = self.target("test", name)
        output = done.stdout + done.stderr
        assert done.returncode != 0 and cause in output, output
        return output


@contextlib.contextmanager
def site():
    with launcher.site() as new_node, contextlib.ExitStack() as stack:
        yield Site(new_node(), stack)


def numbered(prefix, count):
    return [f"{prefix}/{index}" for index in range(count)]


def for_each_broker(function, kinds=(Kafka, Nats, RabbitMq, Redis, Postgres), **options):
    for kind in kinds:

        def one(place, kind=kind):
            function(place, place.start(kind, **options))

        one.__name__ = f"{kind.__name__.lower()}_{function.__name__}"
        check(one)


def for_each_broker_with_mutual_tls(function):
    for_each_broker(function, is_mutual=True)


def identity(chain, key):
    return "--client-cert-file", chain, "--client-key-file", key


@for_each_broker
def gets_every_event_despite_odd_keys_and_a_crash(place, broker):
    place.notify(place.add(broker, "main", broker.url()))
    place.write(ODD_KEYS + numbered("before", 20))
    place.delivered(broker)
    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(place.write, numbered("during", 200))
        wait("some of the writes", lambda: place.node.s3.list_objects_v2(Bucket=BUCKET, Prefix="during/")["KeyCount"])
        broker.stop()
        writing.result()
    place.write(numbered("down", 200))
    place.refuses("main", "cannot connect")
    broker.start()
    place.write(numbered("after", 20))
    found = place.delivered(broker)
    equal(len({one.id for messages in found.values() for one in messages}), len(found), "distinct ids")
    for key, messages in found.items():
        if isinstance(broker, (Nats, Postgres)):
            equal(len(messages), 1, f"messages for {key!r}")
        if not isinstance(broker, (Nats, RabbitMq)):
            equal(messages[0].key, f"{BUCKET}/{key}".replace("\0", "\ufffd" if isinstance(broker, Postgres) else "\0"))


@for_each_broker
def needs_a_trusted_certificate_and_the_right_password(place, broker):
    url, trust, wrong = broker.url(tls=True), ("--target-ca-file", broker.chain), "not-the-password"
    place.add(broker, "untrusted", url)
    place.add(broker, "wrong", url, *trust, password=wrong)
    cause = {Kafka: "SaslAuthenticationFailed", Nats: "authorization violation"}.get(type(broker), "password")
    shown = place.refuses("untrusted", "certificate") + place.refuses("wrong", cause)
    place.notify(place.add(broker, "main", url, *trust))
    place.write(numbered("tls", 20))
    place.delivered(broker)
    listed = place.target("ls", "--json")
    equal(listed.returncode, 0, listed.stderr)
    for password in wrong, broker.password, quote(broker.password, safe=""):
        assert password not in shown + listed.stdout + place.node.log(), "a password is shown"


@for_each_broker_with_mutual_tls
def accepts_a_client_certificate(place, broker):
    url, trust = broker.url(tls=True), ("--target-ca-file", broker.chain)
    flags = *trust, *identity(broker.client_chain, broker.client_key)
    place.add(broker, "anonymous", url, *trust)
    place.refuses("anonymous", "cannot connect")
    place.add(broker, "main", url, *flags)
    place.accepts("main")
    plain = place.target("add", "plain", broker.url(), "--topic", broker.topic, *flags[2:], password=broker.password)
    assert "does not use TLS" in plain.stderr, plain.stderr
    if isinstance(broker, RabbitMq):
        place.node.ask("target", "add", "external", url.replace(f"{USER}@", ""), "--topic", broker.topic, *flags)
        place.accepts("external")


@check
def a_webhook_accepts_a_client_certificate_whose_key_stays_secret(place):
    hook, directory = place.stack.enter_context(Webhook()), place.node.dir
    authority, chain, key = client_certificate(directory)
    trust = "--target-ca-file", hook.use_tls(directory, authority)
    hook.start()
    place.node.ask("target", "add", "anonymous", hook.url, *trust)
    place.refuses("anonymous", "the test failed")
    shown = place.node.ask("target", "add", "main", hook.url, *trust, *identity(chain, key))
    place.accepts("main")
    for url, files, cause in (
        (hook.url, (authority, key), "does not match"),
        (hook.url, (key, key), "certificate must be in PEM"),
        (hook.url, (chain, chain), "unencrypted"),
        (hook.url.replace("https", "http"), (chain, key), "does not use TLS"),
    ):
        done = place.target("add", "invalid", url, *identity(*files))
        assert done.returncode != 0 and cause in done.stderr, done.stderr
        shown += done.stderr
    assert key.read_text().splitlines()[2] not in shown + place.node.ask("target", "ls", "--json") + place.node.log(), "the key is shown"


@check
def minio_variables_add_targets_of_different_types_with_one_id(place):
    kafka, redis, hook = place.start(Kafka), place.start(Redis), place.stack.enter_context(Webhook()).start()
    kinds = {
        "WEBHOOK": {"ENDPOINT": hook.url, "AUTH_TOKEN": "first-token", "QUEUE_LIMIT": "10"},
        "KAFKA": {"BROKERS": kafka.servers, "TOPIC": kafka.topic, "SASL": "on", "SASL_USERNAME": USER, "SASL_PASSWORD": kafka.password},
        "REDIS": {"ADDRESS": f"{HOST}:{redis.port}", "KEY": redis.topic, "USER": USER, "PASSWORD": redis.password},
        "MQTT": {},
    }
    env = {f"MINIO_NOTIFY_{kind}_{name}_PRIMARY": value for kind, options in kinds.items() for name, value in (options | {"ENABLE": "on"}).items()}
    place.node.stop()
    place.node.start(**env).ready()
    place.notify("arn:minio:sqs::PRIMARY:kafka")
    place.write(["first"])
    place.delivered(kafka)
    place.accepts("PRIMARY-redis")
    for text in "MQTT_ENABLE_PRIMARY is ignored", "QUEUE_LIMIT_PRIMARY is ignored", "PRIMARY-redis writes a stream":
        place.node.says(text)
    for text in "BROKERS_PRIMARY is ignored", "first-token", kafka.password:
        assert text not in place.node.log(), text
    place.node.stop()
    place.node.start(**env | {"MINIO_NOTIFY_WEBHOOK_AUTH_TOKEN_PRIMARY": "second-token"}).ready()
    place.node.says("PRIMARY-kafka from MINIO_NOTIFY_* is unchanged")
    place.notify("arn:minio:sqs::PRIMARY:webhook")
    place.write(["second"])
    wait("the event", hook.acknowledged)
    equal([(one.key, one.headers["authorization"]) for one in hook.acknowledged()], [("second", "Bearer second-token")])


@check
def minio_variables_apply_before_a_new_cluster_is_ready(place):
    hook = place.stack.enter_context(Webhook()).start()
    place.node.stop()
    place.node.wipe()
    place.node.start(MINIO_NOTIFY_WEBHOOK_ENABLE="on", MINIO_NOTIFY_WEBHOOK_ENDPOINT=hook.url)

    def serves():
        try:
            return place.node.s3.list_buckets()
        except (BotoCoreError, ClientError):
            return None

    wait("S3", serves, interval=0.05)
    place.node.s3.create_bucket(Bucket=BUCKET)
    place.notify("arn:minio:sqs::_:webhook")
    place.write(["key"])
    wait("the event", hook.acknowledged)


def delivers_the_rest_of_a_batch_with_an_oversized_event(place, broker):
    if isinstance(broker, Postgres):
        limit = f"CHECK (length(event::text) < {MESSAGE_BYTES_MAX})"
        broker.sql(f"CREATE TABLE events (id text PRIMARY KEY, event_time timestamptz, key text, event jsonb {limit})")
    oversized = "%" * 1024
    place.queue_up(broker, [*numbered("before", 20), oversized, *numbered("after", 100)])
    place.written.remove(oversized)
    # RabbitMQ closes the channel without confirming the messages before it.
    copies_max = 2 if isinstance(broker, RabbitMq) else 1
    assert max(map(len, place.delivered(broker).values())) <= copies_max, "an event was repeated"


for_each_broker(delivers_the_rest_of_a_batch_with_an_oversized_event, kinds=(Kafka, Nats, RabbitMq, Postgres))


@check
def kafka_stores_each_event_once_despite_throttles_and_errors(place):
    broker = place.start(Kafka)
    broker.throttle_ms = 50
    broker.refuse_writes(NOT_ENOUGH_REPLICAS, 3)
    place.queue_up(broker, numbered("key", 100))
    place.delivered(broker)
    wait("an empty backlog", lambda: place.backlog()["events"] == 0)
    equal(len(broker.read()), 100, "records")
    assert not broker.has_early_request, "a request ignored the throttle"


@check
def rabbitmq_gets_each_event_once_through_a_short_queue(place):
    broker, ids = place.start(RabbitMq), []
    with broker.channel() as channel:
        channel.queue_declare("short", durable=True, arguments={"x-max-length": 10, "x-overflow": "reject-publish"})
        place.queue_up(broker, numbered("key", 40), topic="short")
        wait("a full queue", lambda: channel.queue_declare("short", passive=True).method.message_count == 10)

        def is_drained():
            is_sent = place.backlog()["events"] == 0
            ids.extend(one.message_id for _, one, _ in iter(lambda: channel.basic_get("short", auto_ack=True), (None, None, None)))
            equal(len(ids), len(set(ids)), "messages")
            return is_sent and len(ids) == 40

        wait("the events", is_drained)


@check
def kafka_partitions_as_other_producers_do_and_splits_a_refused_batch(place):
    broker = place.start(Kafka)
    place.notify(place.add(broker, "main", broker.url()))
    broker.stop()
    place.write(ODD_KEYS + numbered("key", 200))
    broker.start()
    place.delivered(broker)
    chosen = {record.key(): record.partition() for record in broker.records(broker.topic) if b"Records" in record.value()}
    expected = {}
    producer = confluent_kafka.Producer(broker.client_settings() | {"partitioner": "murmur2"})
    for key in chosen:
        producer.produce(broker.topic, b"{}", key, on_delivery=lambda _, record: expected.update({record.key(): record.partition()}))
    equal(producer.flush(60), 0, "unsent records")
    equal(chosen, expected)


@check
def kafka_accepts_scram_and_a_dead_bootstrap_server(place):
    broker = place.start(Kafka)
    broker.mock("broker_set_down", 1)
    broker.mock("topic_create", b"single", 1, 1)
    broker.mock("partition_set_leader", b"single", 0, 2)
    for mechanism in "scram-sha-256", "scram-sha-512":
        place.add(broker, mechanism, f"{broker.url()}?sasl={mechanism}", topic="single")
        place.accepts(mechanism)
    equal(broker.mechanisms, {"SCRAM-SHA-256", "SCRAM-SHA-512"})


@check
def nats_needs_a_stream_and_accepts_a_token(place):
    broker = place.start(Nats)
    broker.stop()
    broker.login = {"token": broker.password}
    broker.start()
    place.add(broker, "main", broker.url())
    place.accepts("main")
    place.add(broker, "streamless", broker.url(), topic="other")
    place.refuses("streamless", "no JetStream stream")


@check
def rabbitmq_must_route_and_accept_each_message(place):
    broker = place.start(RabbitMq)
    place.add(broker, "absent", f"{broker.url()}?exchange=absent")
    place.refuses("absent", "no exchange 'absent'")
    place.add(broker, "main", f"{broker.url()}?exchange=amq.topic", topic="storage.created")
    place.refuses("main", "no queue receives")
    with broker.channel() as channel:
        channel.queue_declare("small", durable=True, arguments={"x-max-length": 1, "x-overflow": "reject-publish"})
        channel.queue_bind("small", "amq.topic", "storage.*")
    place.accepts("main")
    place.refuses("main", "rejected a message")


@check
def redis_trims_its_stream_and_reports_a_key_of_another_type(place):
    broker = place.start(Redis)
    with broker.client() as client:
        client.set("text", "value")
        place.add(broker, "text", broker.url(), topic="text")
        place.refuses("text", "WRONGTYPE")
        client.config_set("stream-node-max-entries", 1)
        place.add(broker, "main", f"{broker.url()}?maxlen=2")
        for _ in range(4):
            place.accepts("main")
        equal(client.xlen(broker.topic), 2)


@check
def postgres_needs_few_rights_on_an_existing_table_and_a_suitable_encoding(place):
    broker = place.start(Postgres)
    broker.topic = "audit.events"
    broker.sql(f"CREATE USER writer PASSWORD '{broker.password}'", "CREATE SCHEMA audit", "GRANT USAGE ON SCHEMA audit TO writer")
    arn = place.add(broker, "main", broker.url(user="writer"))
    place.refuses("main", "permission denied")
    broker.sql("CREATE TABLE audit.events (id text PRIMARY KEY, event_time timestamptz, key text, event json)")
    broker.sql("GRANT INSERT, SELECT (id) ON audit.events TO writer")
    place.notify(arn)
    place.write(ODD_KEYS)
    place.delivered(broker)
    same_time = "event_time = (event -> 'Records' -> 0 ->> 'eventTime')::timestamptz"
    equal(broker.sql(f"SELECT count(*) FROM audit.events WHERE {same_time}"), [[len(ODD_KEYS)]])
    broker.sql("CREATE DATABASE latin ENCODING LATIN1 TEMPLATE template0")
    place.add(broker, "latin", broker.url(database="latin"))
    place.refuses("latin", "UTF8")


@check
def postgres_targets_can_create_one_table_at_the_same_time(place):
    broker = place.start(Postgres)
    names = [f"target-{index}" for index in range(8)]
    for name in names:
        place.add(broker, name, broker.url())
    with ThreadPoolExecutor(len(names)) as pool:
        list(pool.map(place.accepts, names))
    assert broker.read(), "the table is empty"


if __name__ == "__main__":
    main(site)
