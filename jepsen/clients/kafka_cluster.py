"""librdkafka's mock cluster, because neither Debian nor conda-forge has a Kafka broker.

The mock has no TLS, SASL, size limit or throttle, so a gateway in front of each broker adds them.
"""

import contextlib
import ctypes
import json
import socket
import socketserver
import ssl
import struct
import threading
import time
from pathlib import Path

import confluent_kafka
import scramp
from brokers import HOST, MESSAGE_BYTES_MAX, USER, Broker, Stored

[LIBRARY] = map(ctypes.CDLL, (Path(confluent_kafka.__file__).parents[1] / "confluent_kafka.libs").glob("librdkafka*"))
LIBRARY.rd_kafka_new.restype = LIBRARY.rd_kafka_mock_cluster_new.restype = ctypes.c_void_p
LIBRARY.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
PRODUCE, SASL_HANDSHAKE, API_VERSIONS, SASL_AUTHENTICATE = 0, 17, 18, 36
MESSAGE_TOO_LARGE, NOT_ENOUGH_REPLICAS, AUTHENTICATION_FAILED = 10, 19, 58
BROKERS, PARTITIONS = (1, 2, 3), 7


def receive(stream):
    size = stream.read(4)
    if len(size) < 4:
        raise ConnectionResetError
    return stream.read(int.from_bytes(size))


def sized(data, width=4):
    return len(data).to_bytes(width) + data


def with_sasl_versions(response, version):
    """Adds the two SASL requests to an ApiVersions response without its header."""
    if response[:2] != bytes(2):
        return response
    added = [struct.pack(">3h", SASL_HANDSHAKE, 0, 1), struct.pack(">3h", SASL_AUTHENTICATE, 0, 0)]
    if version >= 3:
        return response[:2] + bytes([response[2] + 2]) + b"\0".join([*added, response[3:]])
    return response[:2] + (int.from_bytes(response[2:6]) + 2).to_bytes(4) + b"".join(added) + response[6:]


class Session(socketserver.BaseRequestHandler):
    """Handles TLS and SASL, and passes the other requests to a broker."""

    is_authenticated = False
    throttled_until = 0

    def handle(self):
        self.cluster = self.server.cluster
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            broker = stack.enter_context(socket.create_connection((HOST, self.server.broker_port)))
            client = self.request
            if client.recv(1, socket.MSG_PEEK) == b"\x16":
                client = stack.enter_context(self.cluster.tls.wrap_socket(client, server_side=True))
            requests, responses = (stack.enter_context(one.makefile("rb")) for one in (client, broker))

            def forward(request):
                broker.sendall(sized(request))
                return receive(responses)[4:]

            while True:
                request = receive(requests)
                client.sendall(sized(request[4:8] + self.respond(request, forward)))

    def respond(self, request, forward):
        kind, version, _, name_length = struct.unpack_from(">hhih", request)
        body = request[10 + max(name_length, 0) :]
        if kind == API_VERSIONS:
            return with_sasl_versions(forward(request), version)
        if kind == SASL_HANDSHAKE:
            self.mechanism, self.scram = body[2:].decode(), None
            self.cluster.mechanisms.add(self.mechanism)
            return struct.pack(">hi", 0, 1) + body
        if kind == SASL_AUTHENTICATE:
            try:
                return struct.pack(">hh", 0, -1) + sized(self.authenticate(body[4:].decode()).encode())
            except scramp.ScramException:
                return struct.pack(">hhi", AUTHENTICATION_FAILED, -1, 0)
        if not self.is_authenticated:
            raise ConnectionAbortedError
        if kind == PRODUCE and request[10 : 10 + name_length] == b"ashlar":
            assert version == 7, version
            return self.produce(request[: -len(body)], body, forward)
        return forward(request)

    def produce(self, header, body, forward):
        """Forwards each partition's batch unless it is too large. The request has one topic and no transaction."""
        if time.monotonic() < self.throttled_until:
            self.cluster.has_early_request = True
        topic_end = 14 + int.from_bytes(body[12:14])
        rest, results = body[topic_end + 4 :], []
        while rest:
            partition, size = struct.unpack_from(">ii", rest)
            batch, rest = rest[: 8 + size], rest[8 + size :]
            if size > MESSAGE_BYTES_MAX:
                results.append(struct.pack(">ih3q", partition, MESSAGE_TOO_LARGE, -1, -1, -1))
            else:
                results.append(forward(header + body[:topic_end] + (1).to_bytes(4) + batch)[-34:-4])
        self.throttled_until = time.monotonic() + self.cluster.throttle_ms / 1000
        return body[8 : topic_end + 4] + b"".join(results) + self.cluster.throttle_ms.to_bytes(4)

    def authenticate(self, message):
        if self.mechanism == "PLAIN":
            if message.split("\0")[1:] != [USER, self.cluster.password]:
                raise scramp.ScramException("wrong password")
            self.is_authenticated = True
            return ""
        if not self.scram:
            mechanism = scramp.ScramMechanism(self.mechanism)
            self.scram = mechanism.make_server({USER: mechanism.make_auth_info(self.cluster.password)}.__getitem__)
            self.scram.set_client_first(message)
            return self.scram.get_server_first()
        self.scram.set_client_final(message)
        self.is_authenticated = True
        return self.scram.get_server_final()


class Kafka(Broker):
    throttle_ms = 0
    has_early_request = False

    def configure(self):
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.tls.load_cert_chain(self.chain, self.key)
        if self.is_mutual:
            self.tls.verify_mode = ssl.CERT_REQUIRED
            self.tls.load_verify_locations(self.client_ca)
        self.mechanisms = set()
        self.owner = ctypes.c_void_p(LIBRARY.rd_kafka_new(0, None, None, ctypes.c_size_t(0)))
        self.cluster = ctypes.c_void_p(LIBRARY.rd_kafka_mock_cluster_new(self.owner, len(BROKERS)))
        addresses = self.mock("cluster_bootstraps").decode().split(",")
        self.gateways = [self.gateway(number, int(address.split(":")[1])) for number, address in zip(BROKERS, addresses, strict=True)]
        self.servers = ",".join(f"{HOST}:{gateway.server_address[1]}" for gateway in self.gateways)

    def gateway(self, number, broker_port):
        server = socketserver.ThreadingTCPServer((HOST, 0), Session)
        server.cluster, server.broker_port, server.daemon_threads = self, broker_port, True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.mock("broker_set_host_port", number, HOST.encode(), server.server_address[1])
        return server

    def mock(self, name, *arguments):
        return getattr(LIBRARY, f"rd_kafka_mock_{name}")(self.cluster, *arguments)

    def start(self):
        for number in BROKERS:
            self.mock("broker_set_up", number)

    def stop(self):
        for number in BROKERS:
            self.mock("broker_set_down", number)

    def prepare(self):
        self.mock("topic_create", self.topic.encode(), PARTITIONS, len(BROKERS))

    def close(self):
        for gateway in self.gateways:
            gateway.shutdown()
            gateway.server_close()
        self.mock("cluster_destroy")
        LIBRARY.rd_kafka_destroy(self.owner)

    def refuse_writes(self, code, times):
        self.mock("push_request_errors_array", PRODUCE, ctypes.c_size_t(times), (ctypes.c_int * times)(*[code] * times))

    def url(self, tls=False):
        return f"{'kafkas' if tls else 'kafka'}://{USER}@{self.servers}"

    def client_settings(self):
        login = {"security.protocol": "sasl_plaintext", "sasl.mechanism": "PLAIN", "sasl.username": USER, "sasl.password": self.password}
        return login | {"bootstrap.servers": self.servers, "log_level": 0}

    def records(self, topic):
        settings = self.client_settings() | {"group.id": "reader", "enable.auto.commit": False, "enable.partition.eof": True}
        with contextlib.closing(confluent_kafka.Consumer(settings)) as consumer:
            unread = set(consumer.list_topics(topic, timeout=60).topics[topic].partitions)
            consumer.assign([confluent_kafka.TopicPartition(topic, number, confluent_kafka.OFFSET_BEGINNING) for number in unread])
            while unread:
                record = consumer.poll(60)
                assert record is not None, "timed out reading the topic"
                if error := record.error():
                    assert error.code() == confluent_kafka.KafkaError._PARTITION_EOF, error
                    unread.discard(record.partition())
                else:
                    yield record

    def read(self):
        return [Stored(dict(one.headers())["id"].decode(), one.key().decode(), json.loads(one.value())) for one in self.records(self.topic)]
