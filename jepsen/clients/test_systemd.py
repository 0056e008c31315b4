"""The Debian package on a minimal system that systemd-nspawn boots without a network: test_systemd.py BINARY.

Needs root, Debian, and the programs that `.ci/packages` installs.
"""

import contextlib
import json
import os
import platform
import subprocess
import sys
import tempfile
from pathlib import Path

from deployment import Objects, certificate, main
from launcher import KEYS, client, is_ready, run, succeeds, wait
from suite import check, equal
from test_manual import BLOCK

BASE = Path("target/debian-root")
PREPARE, START = (code for _, code in BLOCK.findall(Path("docs/deploy/packages.md").read_text()))


class System:
    """Shares the test's network namespace."""

    def __init__(self, root):
        self.root = root
        self.enter = ()

    @contextlib.contextmanager
    def booted(self):
        command = "systemd-nspawn", "--quiet", "--register=no", "--keep-unit", "--console=passive", "--boot"
        command += "--link-journal=no", "--directory", self.root
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as nspawn:
            try:
                find = "pgrep", "--parent", str(nspawn.pid), "--exact", "systemd"
                wait("systemd", lambda: nspawn.poll() is not None or succeeds(*find))
                self.enter = "nsenter", "--all", "--target", run(*find).strip()
                wait("the boot", lambda: succeeds(*self.enter, "systemctl", "is-active", "multi-user.target"))
                yield
            except Exception:
                if self.enter:
                    print(self.shell("journalctl --lines=60"))
                raise
            finally:
                nspawn.terminate()

    def shell(self, script):
        script = script.replace("sudo -u ashlar", "runuser -u ashlar --").replace("sudo ", "")
        return run(*self.enter, "bash", "-euc", script).strip()

    def unit(self, name):
        return self.shell(f"systemctl show ashlar --value --property={name}")


@contextlib.contextmanager
def site():
    run("ip", "link", "set", "lo", "up")
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory, "system")
        run("cp", "--archive", BASE, root)
        run("cluster/deb/build", sys.argv[1], root / "srv")
        yield System(root)


def ready():
    wait("the node", lambda: is_ready("127.0.0.1:7401"))


def issue_certificate(system):
    chain, _ = certificate(system.root / "etc/ashlar/s3", "127.0.0.1")
    system.shell("chown ashlar /etc/ashlar/s3.*")
    return client("127.0.0.1:9000", chain)


def install(system):
    system.shell("test ! -e /bin/kill; dpkg --install /srv/*.deb")
    equal(system.unit("ActiveState"), "inactive")
    config = system.root / "etc/ashlar/node.toml"
    tls = '[s3]\ntls_cert = "/etc/ashlar/s3.crt"\ntls_key = "/etc/ashlar/s3.key"'
    config.write_text(config.read_text().replace("[s3]", tls))
    system.shell("env | grep -E '^(RUST_MIN_STACK|ASHLAR_ASSUME_SEPARATE_DEVICES)=' > /etc/ashlar/env")
    issue_certificate(system)
    system.shell(PREPARE + "systemctl start ashlar")
    wait("the refusal to create a cluster", lambda: "--no-bootstrap is set" in system.shell("journalctl -u ashlar"))
    start, status = START.strip().rsplit("\n", 1)
    system.shell("systemctl stop ashlar\n" + start)
    ready()
    system.shell(status)
    key = json.loads((system.root / "var/lib/ashlar/node/root.json").read_text())
    KEYS.update(ASHLAR_ROOT_ACCESS_KEY=key["access_key"], ASHLAR_ROOT_SECRET_KEY=key["secret_key"])


@check
def the_service_survives_reload_crash_upgrade_and_reboot(system):
    with system.booted():
        install(system)
        first = system.unit("MainPID")
        s3 = issue_certificate(system)
        system.shell("systemctl reload ashlar")
        wait("the reload", lambda: "SIGHUP: reloaded" in system.shell("journalctl -u ashlar"))
        objects = Objects(s3)
        system.shell("dpkg --install /srv/*.deb")
        equal(system.unit("MainPID"), first, "the process after a reload and an upgrade")

        system.shell(f"kill -KILL {first}")
        wait("the restart", lambda: system.unit("MainPID") not in ("0", first))
        ready()
        objects.add(s3)
        system.shell("systemctl stop ashlar")
        equal((system.unit("Result"), system.unit("ExecMainStatus")), ("success", "0"))
    with system.booted():
        ready()
        objects.verify(s3)
        system.shell("dpkg --purge ashlar; test -e /var/lib/ashlar/node/identity.json")
        equal(system.unit("ActiveState"), "inactive")


if "SYSTEMD_TEST_ISOLATED" not in os.environ:
    if not BASE.exists():
        release, new = platform.freedesktop_os_release()["VERSION_CODENAME"], BASE.with_suffix(f".{os.getpid()}")
        run("debootstrap", "--variant=minbase", "--include=systemd,dbus", release, new)
        new.rename(BASE)
    os.environ["SYSTEMD_TEST_ISOLATED"] = "1"
    os.execvp("unshare", ["unshare", "--net", sys.executable, "-uB", *sys.argv])
main(site)
