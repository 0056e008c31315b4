"""Installs a release as the manual says, and runs the quick start: test_install.py BINARY DIRECTORY [WORD]

BINARY was installed from a git URL, and DIRECTORY has the files of `cargo xtask dist`. Needs root on x86-64, Docker,
micromamba and the programs that `.ci/packages` installs.
"""

import contextlib
import os
import shlex
import shutil
import sys
import tempfile
from functools import partial
from pathlib import Path

from deployment import main
from launcher import ASHLAR, run
from suite import check, equal
from test_manual import BLOCK, DOCS

FILES = Path(sys.argv.pop(2)).resolve()
SYSTEMS = Path("target/packaging/systems").resolve()
EMULATED = sys.executable, "-B", Path(__file__).resolve().with_name("emulated.py")
ISOLATED = *EMULATED, "unshare", "--net", "--pid", "--kill-child", "--mount-proc"
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
QUICK_START = [code for language, code in BLOCK.findall((DOCS / "quick-start.md").read_text()) if language == "sh"]
CHECKSUMS, ARCHIVE, PACKAGE, *_ = (code.replace("sudo ", "") for _, code in BLOCK.findall((DOCS / "deploy/install.md").read_text()))


def quick_start(directory, ashlar, enter=ISOLATED, setup="", steps=QUICK_START):
    """The shell and the AWS CLI are this machine's. The word `ashlar` runs the given command."""
    program = Path(directory, "bin/ashlar")
    program.parent.mkdir()
    program.write_text(f'#!/bin/sh\nexec {shlex.join(map(str, ashlar))} "$@"\n')
    program.chmod(0o755)
    env = {
        "PATH": f"{program.parent}:{Path(sys.executable).parent}:/usr/local/bin:/usr/bin:/usr/sbin:/bin:/sbin",
        "HOME": directory,
        "AWS_EC2_METADATA_DISABLED": "true",
        "AWS_ENDPOINT_URL": "http://127.0.0.1:9000",
        # Each system has its own libraries.
        "QEMU_LD_PREFIX": "/",
    }
    script = f"ip link set lo up\n{setup}\nashlar --version\n{''.join(steps)}"
    printed = run(*enter, "timeout", "280", "bash", "-eux", "-o", "pipefail", "-c", script, cwd=directory, env=env)
    equal(printed.splitlines()[0], run(ASHLAR, "--version").strip())


def quick_start_in(directory, root, install="", variables=()):
    mounts = f"mount -t proc none {root}/proc; mount --rbind /dev {root}/dev; mount --bind -o ro {FILES} {root}/srv"
    if install:
        mounts += f"\nchroot {root} bash -euc {shlex.quote('cd /tmp; ln -s /srv/* .; ' + CHECKSUMS + install)} >&2"
    quick_start(directory, ["env", *variables, "chroot", root, "ashlar"], setup=mounts)


def system(directory, name, create):
    """A copy of a root file system, which is created once."""
    if not (SYSTEMS / name).exists():
        SYSTEMS.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=SYSTEMS) as parent:
            create(Path(parent, name))
            Path(parent, name).rename(SYSTEMS / name)
    run("cp", "--archive", SYSTEMS / name, f"{directory}/root")
    return Path(directory, "root")


def debian_11(directory, machine):
    command = *EMULATED, "mmdebstrap", "--mode=root", "--variant=apt", "--skip=check/qemu", f"--architectures={ARCHITECTURES[machine]}"
    # The mirrors no longer have all security updates of this release.
    no_updates = '--setup-hook=sed -i /bullseye-/d "$1/etc/apt/sources.list"'
    create = partial(run, *command, no_updates, "bullseye", timeout=1200, env=os.environ | {"QEMU_LD_PREFIX": "/"})
    return system(directory, f"debian-11-{machine}", create)


def the_archive_runs_on_debian_11(machine, directory):
    quick_start_in(directory, debian_11(directory, machine), ARCHIVE)


def the_package_runs_on_debian_11(machine, directory):
    quick_start_in(directory, debian_11(directory, machine), PACKAGE + "test -z \"$(dpkg --verify ashlar)\"; id ashlar")


def the_archive_runs_on_the_glibc_of_rhel_8(machine, directory):
    """conda-forge's sysroot holds the glibc packages of a rebuild of RHEL 8."""
    package = f"sysroot_linux-{machine.removeprefix('x86_')}=2.28"
    create = partial(run, "micromamba", "create", "--yes", "--no-deps", "-c", "conda-forge", package, "-p")
    (root,) = system(directory, f"rhel-8-{machine}", create).glob("*-conda-linux-gnu/sysroot")
    assert b"Red Hat 8." in (root / "lib64/libc-2.28.so").read_bytes()
    for name in "dev", "proc", "srv", "tmp", "usr/local/bin":
        (root / name).mkdir(parents=True, exist_ok=True)
    (archive,) = FILES.glob(f"*-{machine}.tar.gz")
    run("tar", "-xf", archive, "-C", root / "usr/local/bin", "--strip-components=1", f"{archive.name.removesuffix('.tar.gz')}/ashlar")
    quick_start_in(directory, root)


@contextlib.contextmanager
def container(machine, *arguments):
    """Takes the image from the multi-architecture archive, under a name that replaces no image of the user."""
    (archive,) = FILES.glob("*.oci.tar")
    version, name = archive.name.removeprefix("ashlar-").removesuffix(".oci.tar"), f"ashlar-test-{os.getpid()}"
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as cleanup:
        copy = "skopeo", "--insecure-policy", f"--override-arch={ARCHITECTURES[machine]}", "copy"
        run(*copy, f"oci-archive:{archive}:{version}", f"docker-archive:{directory}/image:{name}:latest")
        run("docker", "load", "--input", f"{directory}/image")
        cleanup.callback(run, "docker", "image", "rm", name)
        run("docker", "create", f"--name={name}", "--network=none", "--init", "--entrypoint=sleep", name, *arguments)
        cleanup.callback(run, "docker", "rm", "--force", name)
        yield name


@check
def the_image_runs_on_x86_64(directory):
    with container("x86_64", "infinity") as name:
        run("docker", "start", name)
        enter = "nsenter", "--target", run("docker", "inspect", "--format={{.State.Pid}}", name).strip()
        # The signal ends only Docker's client. As the manual says, removing the container stops the demo.
        steps = [*QUICK_START[:-1], "kill -KILL $demo"]
        quick_start(directory, ["docker", "exec", name, "ashlar"], (*enter, "--net"), steps=steps)


@check
def the_files_of_the_image_run_on_aarch64(directory):
    """Docker itself could start the image only with an emulator for the whole machine."""
    root = Path(directory, "root")
    (root / "srv").mkdir(parents=True)
    with container("aarch64") as name:
        run("docker", "export", f"--output={directory}/export", name)
        settings = run("docker", "inspect", "--format={{range .Config.Env}}{{.}} {{end}}", name).split()
    run("tar", "-xf", f"{directory}/export", "-C", root)
    quick_start_in(directory, root, "test $(uname -m) = aarch64; curl --version", [one for one in settings if one.startswith("ASHLAR_")])


@check
def a_build_from_a_git_url_runs(directory):
    quick_start(directory, [shutil.copy(ASHLAR, directory)])


for machine in ARCHITECTURES:
    for function in the_archive_runs_on_debian_11, the_package_runs_on_debian_11, the_archive_runs_on_the_glibc_of_rhel_8:
        check(partial(function, machine)).__name__ = f"{function.__name__}_on_{machine}"
main(tempfile.TemporaryDirectory)
