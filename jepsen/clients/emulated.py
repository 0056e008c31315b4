"""Runs a command so that it can start aarch64 programs: emulated.py COMMAND...

Needs root, qemu-user-static and Linux 6.7. QEMU is registered in a new user namespace, so the machine stays unchanged.
"""

import os
import subprocess
import sys
from pathlib import Path

REGISTER = """
echo >&{ready}; read -r _ <&{mapped}; exec {ready}>&- {mapped}<&-
mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
cat /usr/lib/binfmt.d/qemu-aarch64.conf > /proc/sys/fs/binfmt_misc/register
exec "$@"
"""


def main() -> int:
    (is_ready, ready), (mapped, is_mapped) = os.pipe(), os.pipe()
    command = "unshare", "--user", "--mount", "bash", "-ec", REGISTER.format(ready=ready, mapped=mapped), "-", *sys.argv[1:]
    env = {"QEMU_LD_PREFIX": "/usr/aarch64-linux-gnu"} | os.environ
    with subprocess.Popen(command, pass_fds=(ready, mapped), env=env) as process:
        os.close(ready)
        try:
            # Only a process outside the namespace can map more than one user, which dpkg needs.
            if os.read(is_ready, 1):
                for name in "uid_map", "gid_map":
                    Path(f"/proc/{process.pid}/{name}").write_text("0 0 65536")
                os.write(is_mapped, b"\n")
        finally:
            os.close(is_mapped)
    return process.returncode


if __name__ == "__main__":
    sys.exit(main())
