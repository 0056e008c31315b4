"""Message brokers on loopback, each with an independent reader. `.ci/packages` unpacks the servers."""

import asyncio
import contextlib
import json
import logging
import os
import secrets
import shutil
import signal
import socket
import ssl
import subprocess
from pathlib import Path
from typing import NamedTuple

import nats
import pg8000.native
import pika
import redis
from launcher import run, wait

HOST = "127.0.0.1"
TOOLS = Path(__file__).resolve().parents[2] / "target/tools-brokers/usr"
USER = "publisher"
# Only the event of a long key that needs escapes exceeds it.
MESSAGE_BYTES_MAX = 3400
# nats-py causes a warning whenever it closes a TLS connection.
logging.getLogger("asyncio").setLevel(logging.ERROR)


class Stored(NamedTuple):
    """A message as a reader sees it. Not every broker stores a key."""

    id: str
    key: str | None
    event: dict


def free_ports(count):
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server((HOST, 0))).getsockname()[1] for _ in range(count)]


def client_certificate(directory):
    """Returns the paths of a new authority, and of a certificate and key that it has issued to `USER`."""
    new_key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
    for command in (
        f"req -x509 {new_key} -subj /CN=authority -keyout ca.key -out ca.crt",
        f"req {new_key} -subj /CN={USER} -keyout client.key -out client.csr",
        "x509 -req -in client.csr -CA ca.crt -CAkey ca.key -set_serial 1 -out client.crt",
    ):
        run("openssl", *command.split(), cwd=directory)
    return directory / "ca.crt", directory / "client.crt", directory / "client.key"


class Broker:
    """A broker that accepts plain and TLS connections with one password. With `is_mutual`, TLS needs a client certificate."""

    topic = "events"

    def __init__(self, directory, is_mutual=False):
        self.dir, self.is_mutual = directory, is_mutual
        self.client_ca, self.client_chain, self.client_key = client_certificate(directory)
        self.password = f"{secrets.token_hex(8)}/@:%"
        self.chain, self.key = directory / "server.crt", directory / "server.key"
        request = f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -addext subjectAltName=IP:{HOST}"
        run(*request.split(), "-addext", "basicConstraints=critical,CA:FALSE", "-keyout", self.key, "-out", self.chain)

    def __enter__(self):
        try:
            self.configure()
            self.start()
            self.prepare()
        except BaseException:
            self.close()
            raise
        return self

    def __exit__(self, *_):
        self.close()

    def prepare(self):
        """Creates what must exist before the first message."""

    def close(self):
        self.stop()


class Server(Broker):
    """A broker that is a process. It is stopped as by a crash."""

    process = None
    account = None

    def environment(self):
        return {}

    def start(self):
        log = self.dir / "log"
        env = {"PATH": os.environ["PATH"], "HOME": str(self.dir), "LANG": "C.UTF-8"} | self.environment()
        with log.open("wb") as out:
            options = {"cwd": self.dir, "env": env, "stdin": subprocess.DEVNULL, "stdout": out, "stderr": out}
            self.process = subprocess.Popen(self.command(), user=self.account, start_new_session=True, **options)
        wait(self.READY, lambda: self.process.poll() is not None or self.READY in log.read_text())
        assert self.process.poll() is None, log.read_text()

    def stop(self):
        if self.process and self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()


class Redis(Server):
    READY = "Ready to accept connections"

    def configure(self):
        self.port, self.tls_port = free_ports(2)

    def command(self):
        flags = f"--bind {HOST} --port {self.port} --tls-port {self.tls_port} --tls-auth-clients no --appendonly yes --appendfsync always"
        flags += f" --tls-cert-file {self.chain} --tls-key-file {self.key} --user default off --user {USER} on >{self.password} ~* +@all"
        if self.is_mutual:
            flags += f" --tls-auth-clients yes --tls-ca-cert-file {self.client_ca}"
        return [TOOLS / "bin/redis-server", *flags.split()]

    def url(self, tls=False):
        return f"rediss://{USER}@{HOST}:{self.tls_port}/2" if tls else f"redis://{USER}@{HOST}:{self.port}/2"

    def client(self):
        return redis.Redis(HOST, self.port, db=2, username=USER, password=self.password, decode_responses=True)

    def read(self):
        with self.client() as client:
            return [Stored(fields["id"], fields["key"], json.loads(fields["event"])) for _, fields in client.xrange(self.topic)]


class Nats(Server):
    READY = "Server is ready"
    topic = "storage.events"

    def configure(self):
        [self.port] = free_ports(1)
        self.login = {"user": USER, "password": self.password}

    def command(self):
        settings = {"listen": f"{HOST}:{self.port}", "jetstream": {"store_dir": str(self.dir)}, "authorization": self.login}
        settings |= {"tls": {"cert_file": str(self.chain), "key_file": str(self.key)}, "allow_non_tls": True}
        if self.is_mutual:
            settings["tls"] |= {"verify": True, "ca_file": str(self.client_ca)}
        (self.dir / "nats.conf").write_text(json.dumps(settings, indent=1))
        return [TOOLS / "sbin/nats-server", "--config", "nats.conf"]

    def url(self, tls=False):
        user = f"{USER}@" if "user" in self.login else ""
        return f"{'natss' if tls else 'nats'}://{user}{HOST}:{self.port}"

    def call(self, action):
        async def session():
            trust = ssl.create_default_context(cafile=self.chain)
            trust.load_cert_chain(self.client_chain, self.client_key)
            async with await nats.connect(f"nats://{HOST}:{self.port}", tls=trust, allow_reconnect=False, **self.login) as client:
                return await action(client.jetstream(timeout=60))

        return asyncio.run(session())

    def prepare(self):
        self.call(lambda streams: streams.add_stream(name="events", subjects=[self.topic], max_msg_size=MESSAGE_BYTES_MAX))

    def read(self):
        async def fetch(streams):
            last = (await streams.stream_info("events")).state.last_seq
            return [await streams.get_msg("events", number + 1) for number in range(last)]

        return [Stored(one.headers["Nats-Msg-Id"], None, json.loads(one.data)) for one in self.call(fetch)]


class RabbitMq(Server):
    READY = "Server startup complete"

    def configure(self):
        self.port, self.tls_port = free_ports(2)
        settings = {
            "listeners.tcp.1": f"{HOST}:{self.port}",
            "listeners.ssl.1": f"{HOST}:{self.tls_port}",
            "ssl_options.certfile": self.chain,
            "ssl_options.keyfile": self.key,
            "default_user": USER,
            "default_pass": self.password,
            "default_vhost": "a/b",
            "max_message_size": MESSAGE_BYTES_MAX,
        }
        if self.is_mutual:
            settings |= {"ssl_options.cacertfile": self.client_ca, "ssl_options.verify": "verify_peer", "ssl_options.fail_if_no_peer_cert": "true"}
            settings |= {"auth_mechanisms.1": "PLAIN", "auth_mechanisms.2": "EXTERNAL", "ssl_cert_login_from": "common_name"}
        (self.dir / "rabbitmq.conf").write_text("".join(f"{name} = {value}\n" for name, value in settings.items()))
        (self.dir / "plugins").write_text("[rabbitmq_auth_mechanism_ssl]." if self.is_mutual else "[].")
        # Debian's `erl` script has the installed paths built in.
        [self.erts] = TOOLS.glob("lib/erlang/erts-*/bin")
        (self.dir / "erl").symlink_to(self.erts / "erlexec")
        # The node looks for a port mapper, and would otherwise start one that outlives the test.
        self.mapper_port, self.cluster_port = free_ports(2)
        self.mapper = subprocess.Popen([self.erts / "epmd", "-address", HOST, "-port", str(self.mapper_port)])

    def environment(self):
        return {
            "PATH": f"{self.dir}:{os.environ['PATH']}",
            "ROOTDIR": f"{TOOLS}/lib/erlang",
            "BINDIR": str(self.erts),
            "EMU": "beam",
            "PROGNAME": "erl",
            "ERL_EPMD_ADDRESS": HOST,
            "ERL_EPMD_PORT": str(self.mapper_port),
            "RABBITMQ_NODENAME": "test@localhost",
            "RABBITMQ_DIST_PORT": str(self.cluster_port),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-start_epmd false -kernel inet_dist_use_interface {127,0,0,1}",
            "RABBITMQ_CONFIG_FILE": f"{self.dir}/rabbitmq.conf",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{self.dir}/plugins",
            "RABBITMQ_MNESIA_BASE": f"{self.dir}/data",
            "RABBITMQ_LOG_BASE": str(self.dir),
            "RABBITMQ_LOGS": "-",
        }

    def command(self):
        return list(TOOLS.glob("lib/rabbitmq/lib/rabbitmq_server-*/sbin/rabbitmq-server"))

    def close(self):
        self.stop()
        self.mapper.kill()
        self.mapper.wait()

    def url(self, tls=False):
        return f"amqps://{USER}@{HOST}:{self.tls_port}/a%2Fb" if tls else f"amqp://{USER}@{HOST}:{self.port}/a%2Fb"

    @contextlib.contextmanager
    def channel(self):
        with pika.BlockingConnection(pika.ConnectionParameters(HOST, self.port, "a/b", pika.PlainCredentials(USER, self.password))) as connection:
            yield connection.channel()

    def prepare(self):
        with self.channel() as channel:
            channel.queue_declare(self.topic, durable=True)

    def read(self):
        """The messages return to the queue, because they are not acknowledged."""
        with self.channel() as channel:
            messages = iter(lambda: channel.basic_get(self.topic), (None, None, None))
            return [Stored(properties.message_id, None, json.loads(body)) for _, properties, body in messages]


class Postgres(Server):
    READY = "ready to accept connections"
    topic = "public.events"
    # The server refuses to run as root.
    account = "nobody" if os.getuid() == 0 else None

    def configure(self):
        [self.port] = free_ports(1)
        (self.dir / "password").write_text(self.password)
        # A copy, because the account may be unable to reach the repository.
        for part in "lib/postgresql", "share/postgresql":
            shutil.copytree(TOOLS / part, self.dir / "usr" / part, ignore=shutil.ignore_patterns("bitcode", "man"), ignore_dangling_symlinks=True)
        [self.programs] = self.dir.glob("usr/lib/postgresql/*/bin")
        if self.account:
            for path in self.dir, self.key:
                shutil.chown(path, self.account)
        flags = f"--pgdata data --username {USER} --pwfile password --auth scram-sha-256 --encoding UTF8 --locale C --no-sync"
        run(self.programs / "initdb", *flags.split(), cwd=self.dir, user=self.account)
        if self.is_mutual:
            (self.dir / "data/pg_hba.conf").write_text("hostssl all all all cert\nhostnossl all all all scram-sha-256\n")

    def command(self):
        flags = f"-D data -h {HOST} -p {self.port} --unix_socket_directories= --jit=off --ssl=on --ssl_cert_file={self.chain} --ssl_key_file={self.key}"
        flags += f" --ssl_ca_file={self.client_ca}"
        # With this setting, the crash loses rows unless the publisher overrides it.
        return [self.programs / "postgres", *flags.split(), "--synchronous_commit=off", "--wal_writer_delay=10s"]

    def stop(self):
        """An immediate shutdown, which also ends the sessions and writes nothing."""
        if self.process:
            self.process.send_signal(signal.SIGQUIT)
            self.process.wait()

    def url(self, tls=False, user=USER, database="postgres"):
        return f"postgres://{user}@{HOST}:{self.port}/{database}{'' if tls else '?sslmode=disable'}"

    def sql(self, *statements):
        with pg8000.native.Connection(USER, HOST, "postgres", self.port, self.password, ssl_context=False) as connection:
            return [connection.run(statement) for statement in statements][-1]

    def read(self):
        if self.sql(f"SELECT to_regclass('{self.topic}')") == [[None]]:
            return []
        return [Stored(*row) for row in self.sql(f"SELECT id, key, event FROM {self.topic}")]
