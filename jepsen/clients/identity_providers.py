"""A real LDAP directory and a real OpenID Connect provider on loopback. `.ci/packages` installs slapd."""

import base64
import json
import secrets
import socket
import ssl
import subprocess
import sys
import urllib.parse
import urllib.request
from pathlib import Path

from launcher import run, wait
from sources import TARGET, free_ports

SLAPD = TARGET / "tools-slapd"
BASE = "dc=example,dc=com"
# Every password and secret contains this, in any encoding of a URL.
SECRET = secrets.token_hex(12)
PASSWORD = f" é&+%(*{SECRET}"
ODD_NAME = "René (ops*), <b>"


class Provider:
    """A context manager that runs a server, with a certificate for 127.0.0.1, in `directory`."""

    def __init__(self, directory):
        self.dir, self.ca = directory, directory / "ca.pem"
        self.port, self.other_port = free_ports(2)
        request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        run(*f"{request} -subj /CN=ca -keyout ca.key -out ca.pem".split(), cwd=directory)
        leaf = "-CA ca.pem -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
        run(*f"{request} -subj /CN=server -keyout key.pem -out cert.pem {leaf}".split(), cwd=directory)
        (directory / "secret").write_text(f"{SECRET}\r\n")

    def __enter__(self):
        libraries = {"LD_LIBRARY_PATH": ":".join(map(str, SLAPD.glob("usr/lib/*-linux-gnu")))}
        with open(self.dir / "log", "wb") as log:
            self.process = subprocess.Popen(self.command(libraries), cwd=self.dir, env=libraries, stdout=log, stderr=log)
        wait("the provider", self.is_listening)
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def log(self):
        return (self.dir / "log").read_text()

    def is_listening(self):
        assert self.process.poll() is None, self.log()
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self.port)) == 0


def entry(name, kind, **attributes):
    pairs = {"dn": f"{name},{BASE}".lstrip(","), "objectClass": kind} | attributes
    return "".join(f"{key}:: {base64.b64encode(value.encode()).decode()}\n" for key, value in pairs.items()) + "\n"


def person(cn, uid, password=PASSWORD):
    return entry(f"cn={cn}", "inetOrgPerson", uid=uid, sn="x", userPassword=password)


class Slapd(Provider):
    """LDAPS on `port` and StartTLS on `other_port`. Like Active Directory, it accepts empty passwords."""

    TLS = "TLSCertificateFile cert.pem\nTLSCertificateKeyFile key.pem\nsecurity tls=1"
    options = TLS
    access = ()
    ENTRIES = (
        entry("", "domain"),
        person("ashlar", "ashlar", SECRET),
        *(person(name, name) for name in ("ann", "bob", "eve")),
        *(person(name, "twin") for name in ("one", "two")),
        person(r"Doe\, René (ops)", ODD_NAME),
        entry("cn=storage", "groupOfNames", member=f"cn=ann,{BASE}"),
        entry("cn=readers", "groupOfUniqueNames", uniqueMember=rf"cn=Doe\, René (ops),{BASE}"),
        entry("cn=staff", "posixGroup", gidNumber="1", memberUid="ann"),
    )

    def command(self, environment):
        lines = [f"include {SLAPD}/etc/ldap/schema/{name}.schema" for name in ("core", "cosine", "inetorgperson", "nis")]
        lines += [f"modulepath {SLAPD}/usr/lib/ldap", "moduleload back_mdb", "allow bind_anon_dn", self.options]
        lines += ["database mdb", f"suffix {BASE}", "directory .", *self.access, f"access to * by dn=cn=ashlar,{BASE} read by * auth"]
        (self.dir / "slapd.conf").write_text("\n".join(lines) + "\n")
        program = SLAPD / "usr/sbin/slapd"
        if not (self.dir / "data.mdb").exists():
            run(program, "-Tadd", "-q", "-f", "slapd.conf", input="".join(self.ENTRIES), cwd=self.dir, env=environment)
        urls = f"ldap://127.0.0.1:{self.other_port} {'ldaps' if self.options else 'ldap'}://127.0.0.1:{self.port}"
        return [program, "-f", "slapd.conf", "-d", "stats", "-h", urls]

    def settings(self):
        return {"url": f"ldaps://127.0.0.1:{self.port}", "ca_file": str(self.ca), "bind_password_file": f"{self.dir}/secret"}


class OpenId(Provider):
    """Has the user `ann` and the clients `ashlar` and `public`."""

    def __init__(self, directory, consoles=(), scheme="https"):
        super().__init__(directory)
        self.issuer, self.consoles = f"{scheme}://127.0.0.1:{self.port}", consoles
        self.claim()

    def claim(self, **claims):
        """Sets the claims of the next tokens."""
        site = {"issuer": self.issuer, "secret": SECRET, "password": PASSWORD, "redirect_uris": self.consoles, "claims": claims}
        (self.dir / "site.json").write_text(json.dumps(site))

    def command(self, _):
        certificate = ["cert.pem", "key.pem"] if self.issuer.startswith("https") else []
        return [sys.executable, "-B", Path(__file__).with_name("oidc_provider_site.py"), str(self.port), *certificate]

    def settings(self):
        return {"issuer": self.issuer, "ca_file": str(self.ca), "client_secret_file": f"{self.dir}/secret"}

    def token(self, **claims):
        self.claim(**claims)
        form = {"grant_type": "password", "username": "ann", "password": PASSWORD, "client_id": "ashlar", "client_secret": SECRET}
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(self.ca)
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
        with opener.open(f"{self.issuer}/token", urllib.parse.urlencode(form).encode(), timeout=60) as response:
            return json.load(response)["id_token"]
