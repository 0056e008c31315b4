"""Keeps the programs that a test starts from reaching other hosts or outliving the test."""

import os
import sys

from launcher import run
from suite import equal

UNSHARE = ["unshare", "--net", "--pid", "--kill-child", "--mount-proc", *(["--map-root-user"] if os.geteuid() else [])]
INSIDE = "ISOLATED_TEST_NAMESPACE"


def isolate() -> None:
    """Restarts the script in a network namespace with only a loopback interface."""
    if INSIDE not in os.environ:
        os.execvpe("unshare", [*UNSHARE, sys.executable, "-uB", *sys.argv], os.environ | {INSIDE: "1"})
    os.environ["PATH"] += ":/usr/sbin:/sbin"
    equal(run("ip", "link", "show", "up"), "", "active interfaces in the new namespace")
    run("ip", "link", "set", "lo", "up")
