"""File trees in memory, and archives of them that depend only on their content and the commit."""

import gzip
import hashlib
import io
import json
import tarfile
from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from project import timestamp


@dataclass(frozen=True)
class File:
    content: bytes
    mode: int = 0o644


@dataclass(frozen=True)
class Directory:
    mode: int = 0o755
    owner: int = 0


@dataclass(frozen=True)
class Link:
    target: str


# By relative path. Parent directories may be left out.
Tree = dict[str, "File | Directory | Link"]


def read(path: Path, mode: int = 0o644) -> File:
    return File(path.read_bytes(), mode)


def below(directory: str, tree: Tree) -> Tree:
    return {f"{directory}/{name}": entry for name, entry in tree.items()}


def tar(tree: Tree) -> bytes:
    parents: Tree = {str(parent): Directory() for name in tree for parent in list(PurePosixPath(name).parents)[:-1]}
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.GNU_FORMAT) as archive:
        for name, entry in sorted((parents | tree).items()):
            info = tarfile.TarInfo(name)
            info.mtime = timestamp()
            if isinstance(entry, File):
                info.mode, info.size = entry.mode, len(entry.content)
            elif isinstance(entry, Directory):
                info.type, info.mode, info.uid, info.gid = tarfile.DIRTYPE, entry.mode, entry.owner, entry.owner
            else:
                info.type, info.mode, info.linkname = tarfile.SYMTYPE, 0o777, entry.target
            archive.addfile(info, io.BytesIO(entry.content) if isinstance(entry, File) else None)
    return buffer.getvalue()


def untar(content: bytes) -> Tree:
    """Hard links become copies, and owners are dropped."""
    tree: Tree = {}
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        for info in archive:
            name = str(PurePosixPath(info.name))
            if info.issym():
                tree[name] = Link(info.linkname)
            elif file := archive.extractfile(info):
                tree[name] = File(file.read(), info.mode)
            elif info.isdir() and name != ".":
                tree[name] = Directory(info.mode)
    return tree


def compress(content: bytes) -> bytes:
    buffer = io.BytesIO()
    # The header that `gzip.compress` writes depends on the version of Python.
    with gzip.GzipFile(filename="", mode="wb", compresslevel=6, fileobj=buffer, mtime=0) as file:
        file.write(content)
    return buffer.getvalue()


def sha256(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()


def md5sums(tree: Tree) -> File:
    """The list with which `dpkg --verify` checks the files of a package."""
    files = ((name, entry) for name, entry in sorted(tree.items()) if isinstance(entry, File))
    lines = (f"{hashlib.md5(file.content, usedforsecurity=False).hexdigest()}  {name}\n" for name, file in files)
    return File("".join(lines).encode())


def to_json(value: object) -> bytes:
    return json.dumps(value, indent=1, sort_keys=True).encode() + b"\n"
