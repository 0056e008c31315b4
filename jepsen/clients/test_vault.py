"""A node whose key is in a real Vault server: test_vault.py BINARY. Needs `vault`, which `.ci/packages` installs."""

import contextlib
import json
import os
import re
import ssl
import subprocess
from http.client import HTTPSConnection
from pathlib import Path

from deployment import main
from launcher import ASHLAR, ENV, run, site, wait
from stolen_disk import Secrets, client, key_file, refuses_to_start, restart
from suite import check, equal

ADDRESS = "127.0.0.1:23820"
KEY_URL = f"https://{ADDRESS}/v1/transit/keys/ashlar"
MANUAL = Path(__file__).parents[2] / "docs/deploy/external-key.md"


@contextlib.contextmanager
def dev_server(directory):
    """Yields a function that posts to Vault as its root, and the unseal key."""
    root, log = os.urandom(16).hex(), directory / "log"

    def post(path, **body):
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(directory / "vault-ca.pem")
        with contextlib.closing(HTTPSConnection(ADDRESS, context=context, timeout=60)) as connection:
            connection.request("POST", f"/v1/{path}", json.dumps(body), {"X-Vault-Token": root})
            response = connection.getresponse()
            assert response.status < 300, (path, response.read())
            return json.loads(response.read() or "{}")

    command = ["vault", "server", "-dev", "-dev-tls", "-dev-no-store-token", f"-dev-tls-cert-dir={directory}"]
    command += [f"-dev-listen-address={ADDRESS}", f"-dev-root-token-id={root}"]
    env = {"PATH": f"{Path('target/tools/bin').resolve()}:{os.environ['PATH']}", "HOME": str(directory)}
    env |= {"AWS_EC2_METADATA_DISABLED": "true"}
    with log.open("wb") as out, subprocess.Popen(command, env=env, stdout=out, stderr=out) as process:
        try:
            wait("Vault", lambda: process.poll() is not None or "Root Token" in log.read_text())
            assert process.poll() is None, log.read_text()
            yield post, re.findall(r"Unseal Key: ([\w+/=]+)", log.read_text())[0]
        finally:
            process.kill()


@check
def a_node_converts_to_vault_and_outlasts_its_outage(new):
    node, home = new(3), new().dir
    node.start().ready()
    secrets = Secrets(node)
    node.kill()
    with dev_server(home) as (vault, unseal_key):
        vault("sys/mounts/transit", type="transit")
        for name in "ashlar", "other":
            vault(f"transit/keys/{name}")
        encrypt, decrypt = re.findall(r"^path .*\n", MANUAL.read_text(), re.MULTILINE)
        policy = encrypt + decrypt
        for name, rules in {"token": policy, "write-only": encrypt, "other": policy.replace("ashlar", "other")}.items():
            vault(f"sys/policies/acl/{name}", policy=rules)
            token = vault("auth/token/create", policies=[name], period="1h")["auth"]["client_token"]
            (home / name).write_text(token)
            secrets.add("Vault token", token.encode())

        refuses_to_start(node, "token is missing", f"--vault-key={KEY_URL}")
        ENV.update(ASHLAR_VAULT_KEY=KEY_URL, ASHLAR_VAULT_TOKEN_FILE=f"{home}/token")
        refuses_to_start(node, "certificate")
        ENV.update(ASHLAR_VAULT_CA_FILE=f"{home}/vault-ca.pem")
        refuses_to_start(node, "cannot decrypt", f"--vault-token-file={home}/write-only")
        restart(node)
        node.ask("cluster", "rotate-authority")
        node.ask("master-key", "rotate", "new")
        access_key, secret_key = secrets.rotate_root_key(node)
        node.s3 = client(node, "s3", access_key, secret_key)
        secrets.add_key(node.dir / "new", "new master key")
        assert "no disk holds a usable key" in node.ask("status")
        assert "last_renewal" in vault("auth/token/lookup", token=(home / "token").read_text())["data"]
        equal(secrets.found_on(node), set())
        other = f"--vault-key={KEY_URL.replace('ashlar', 'other')}", f"--vault-token-file={home}/other"
        refuses_to_start(node, "original transit key", *other)

        vault("transit/keys/ashlar/rotate")
        restart(node)
        vault("transit/keys/ashlar/config", min_decryption_version=2)
        restart(node)

        # The loss of the first disk makes the process restart itself, without Vault.
        vault("sys/seal")
        (node.dir / "d1").rename(node.dir / "unplugged")
        node.says("Storage:", times=2)
        secrets.objects.add(node.s3)
        secrets.objects.verify(node.s3)
        root = {"ASHLAR_ACCESS_KEY": access_key, "ASHLAR_SECRET_KEY": secret_key}
        status = ASHLAR, "status", f"--endpoint=http://{node.admin}"
        wait("the warning", lambda: "a restart would fail" in run(*status, env=ENV | root))
        vault("sys/unseal", key=unseal_key)
        wait("Vault", lambda: node.accepts("node", "ls"))

        node.kill()
        run(ASHLAR, "recover", node.disks, "--yes", env=ENV)
        restart(node, key_file(node))
        assert KEY_URL not in node.ask("master-key", "protection")
        restart(node, "--previous-master-key-file=key")
        assert KEY_URL in node.ask("master-key", "protection")
    secrets.objects.add(node.s3)
    secrets.objects.verify(node.s3)
    equal(secrets.found_on(node), set())
    refuses_to_start(node, "check that Vault is reachable")


if __name__ == "__main__":
    main(site)
