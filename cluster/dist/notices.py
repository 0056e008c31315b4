"""The licence of ashlar, and the licences of the code of others that is linked into the binary."""

import importlib.util
import re
from pathlib import Path

import linked_crates
from files import File, Tree, read
from project import ROOT, VERSION, Architecture, Failure, sysroot

LICENCE_FILE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice", re.IGNORECASE)
# These licences do not require a notice.
NO_NOTICE = {"0BSD", "CC0-1.0", "MIT-0", "Unlicense"}
# Zig links its own runtime, LLVM's unwinder and the start-up code of glibc.
ZIG_LICENCES = "LICENSE", "lib/libunwind/LICENSE.TXT", "lib/libc/glibc/LICENSES"
RULE = "=" * 78


def documents(architecture: Architecture) -> Tree:
    standard_library = sysroot() / "share/doc/rust/COPYRIGHT-library.html"
    if not standard_library.exists():
        raise Failure(f"{standard_library} is missing: install Rust with rustup")
    return {
        "LICENSE": read(ROOT / "LICENSE"),
        "THIRD-PARTY-NOTICES.txt": File(third_party(architecture).encode()),
        "THIRD-PARTY-NOTICES-rust.html": read(standard_library),
    }


def third_party(architecture: Architecture) -> str:
    """Lists the crates, and then each distinct text once."""
    lines = [f"ashlar {VERSION} for {architecture.name} contains the following software, and the Rust standard library."]
    lines += ["Where a choice of licences is offered, ashlar uses one without copyleft.", ""]
    users: dict[str, list[str]] = {}
    for crate in linked_crates.find(architecture):
        if crate.checksum:
            details = f"Licence: {crate.licence}", *crate.authors, crate.repository
            lines += [f"{crate.name} {crate.version}", *(f"    {detail}" for detail in details if detail)]
            for name, path in licence_files(crate).items():
                users.setdefault(text_of(path), []).append(f"{crate.name} {crate.version}: {name}")
    if (zig := importlib.util.find_spec("ziglang")) and zig.origin:
        for name in ZIG_LICENCES:
            users.setdefault(text_of(Path(zig.origin).parent / name), []).append(f"Zig: {name}")
    for text, names in users.items():
        lines += ["", RULE, *names, RULE, "", text]
    return "\n".join(lines) + "\n"


def licence_files(crate: linked_crates.Crate) -> dict[str, Path]:
    """Includes those of bundled C code. A crate that was published without its own gets the standard text."""
    paths = sorted(path for path in crate.directory.rglob("*") if LICENCE_FILE.match(path.name) and path.is_file())
    found = {str(path.relative_to(crate.directory)): path for path in paths if path.suffix != ".rs"}
    choices = sorted(crate.licence.split(" OR "))
    if any("/" not in name for name in found) or NO_NOTICE.intersection(choices):
        return found
    for choice in choices:
        if (standard := sysroot() / f"share/doc/rust/licenses/{choice}.txt").exists():
            return found | {f"the standard text of {choice}": standard}
    raise Failure(f"{crate.name} {crate.version} has no licence file, and there is no standard text for {crate.licence}")


def text_of(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace").strip("\n")
