"""A webhook on the loopback address that records its requests."""

import json
import ssl
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote_plus

from launcher import run

ADDRESS = "127.0.0.1"


@dataclass
class Request:
    path: str
    headers: dict[str, str]
    body: bytes
    status: int | None = None

    @property
    def id(self):
        return self.headers["webhook-id"]

    @property
    def message(self):
        return json.loads(self.body)

    @property
    def record(self):
        [record] = self.message["Records"]
        return record

    @property
    def object(self):
        return self.record["s3"]["object"]

    @property
    def key(self):
        return unquote_plus(self.object["key"])


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        length = int(self.headers["Content-Length"])
        request = Request(self.path, {name.lower(): value for name, value in self.headers.items()}, self.rfile.read(length))
        if len(request.body) < length:
            raise ConnectionError("the sender has gone")
        self.server.requests.append(request)
        request.status = self.server.respond(request)
        self.send_response(request.status)
        self.send_header("Content-Length", str(self.server.missing_body_bytes))
        self.send_header("Location", "/moved")
        self.end_headers()

    def log_message(self, *_):
        pass


class Webhook(ThreadingHTTPServer):
    """Refuses connections until `start`. `respond` maps a request to its status, and may block."""

    request_queue_size = 128

    def __init__(self, path="/events"):
        super().__init__((ADDRESS, 0), Handler, bind_and_activate=False)
        self.server_bind()
        self.requests, self.respond, self.is_started = [], lambda _: 200, False
        self.scheme, self.path, self.missing_body_bytes = "http", path, 0

    @property
    def origin(self):
        return f"{self.scheme}://{ADDRESS}:{self.server_port}"

    @property
    def url(self):
        return self.origin + self.path

    def use_tls(self, directory, client_ca=None):
        """Returns the path of a new self-signed certificate. With `client_ca`, clients need a certificate too."""
        chain, key = directory / "webhook.crt", directory / "webhook.key"
        subject = "-subj", "/CN=test", "-addext", f"subjectAltName=IP:{ADDRESS}", "-addext", "basicConstraints=CA:FALSE"
        run("openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", *subject, "-keyout", key, "-out", chain)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(chain, key)
        if client_ca:
            context.verify_mode = ssl.CERT_REQUIRED
            context.load_verify_locations(client_ca)
        self.socket, self.scheme = context.wrap_socket(self.socket, server_side=True), "https"
        return chain

    def start(self):
        self.server_activate()
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()
        self.is_started = True
        return self

    def server_close(self):
        if self.is_started:
            self.shutdown()
        super().server_close()

    def finish_request(self, request, client_address):
        try:
            super().finish_request(request, client_address)
        except (ConnectionError, ssl.SSLError):
            pass  # Tests kill the sender.

    def acknowledged(self):
        """The first acknowledged request for each event, in the order of arrival."""
        first = {}
        for request in self.requests[:]:
            if request.status in range(200, 300):
                first.setdefault(request.id, request)
        return list(first.values())
