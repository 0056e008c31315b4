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
# For crates that were published without their licence file, from their repositories.
COPYRIGHT_HOLDERS = {
    "amqp_serde": "2022 gftea",
    "amqprs": "2022 gftea",
    "libmimalloc-sys": "2018-2026 Microsoft Research, Daan Leijen",
    "mimalloc": "2018-2026 Microsoft Research, Daan Leijen",
    "tonic-prost": "2025 gRPC authors",
}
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
            for name, text in licence_texts(crate).items():
                users.setdefault(text, []).append(f"{crate.name} {crate.version}: {name}")
    if (zig := importlib.util.find_spec("ziglang")) and zig.origin:
        for name in ZIG_LICENCES:
            users.setdefault(text_of(Path(zig.origin).parent / name), []).append(f"Zig: {name}")
    for text, names in users.items():
        lines += ["", RULE, *names, RULE, "", text]
    return "\n".join(lines) + "\n"


def licence_texts(crate: linked_crates.Crate) -> dict[str, str]:
    """Includes those of bundled C code. A crate that was published without its own gets the standard text."""
    paths = sorted(path for path in crate.directory.rglob("*") if LICENCE_FILE.match(path.name) and path.is_file())
    found = {str(path.relative_to(crate.directory)): text_of(path) for path in paths if path.suffix != ".rs"}
    choices = sorted(crate.licence.split(" OR "))
    if any("/" not in name for name in found) or NO_NOTICE.intersection(choices):
        return found
    if "Apache-2.0" in choices:
        return found | {"the standard text of Apache-2.0": standard_text("Apache-2.0")}
    if "MIT" in choices and crate.name in COPYRIGHT_HOLDERS:
        return found | {"MIT": standard_text("MIT").replace("<year> <copyright holders>", COPYRIGHT_HOLDERS[crate.name])}
    raise Failure(f"{crate.name} {crate.version} ({crate.licence}) has no licence file: add it to {__file__}")


def standard_text(licence: str) -> str:
    return text_of(sysroot() / f"share/doc/rust/licenses/{licence}.txt")


def text_of(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace").strip("\n")
