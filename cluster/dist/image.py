"""Container images, as archives for `docker load` and in the OCI image layout."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import base_system
from binaries import Binary
from debian import Package
from files import (
    Directory,
    File,
    Link,
    Tree,
    below,
    compress,
    read,
    sha256,
    tar,
    to_json,
)
from project import ROOT, SUMMARY, iso_time

USER = 10001
MEDIA_TYPE = "application/vnd.oci.image"
SETTINGS = {
    "Env": ["PATH=/usr/bin", "ASHLAR_LISTEN=0.0.0.0:9000", "ASHLAR_ADMIN_LISTEN=0.0.0.0:7401"],
    "ExposedPorts": {"9000/tcp": {}, "7400/tcp": {}, "7401/tcp": {}},
    "Entrypoint": ["/usr/bin/minio"],
    "Cmd": ["server", "/data"],
}


@dataclass(frozen=True)
class Layer:
    compressed: bytes
    # Of the uncompressed archive.
    digest: str

    @staticmethod
    def of(tree: Tree) -> "Layer":
        archive = tar(tree)
        return Layer(compress(archive), f"sha256:{sha256(archive)}")


@dataclass(frozen=True)
class Image:
    platform: dict[str, str]
    config: bytes
    layers: list[bytes]


def build(binary: Binary, version: str, documents: Tree, base: Sequence[Package]) -> dict[str, Image]:
    """Returns the two variants, by the suffix of their tag."""
    program: Tree = {name: read(ROOT / "cluster/docker" / name, 0o755) for name in ("mc", "minio")}
    program |= {"ashlar": read(binary.path, 0o755), "docker-entrypoint.sh": Link("minio")}
    shared = Layer.of(base_system.assemble(base)), Layer.of(below("usr/bin", program) | below("usr/share/doc/ashlar", documents))
    platform = {"os": "linux", "architecture": binary.architecture.debian}
    about = {"title": "ashlar", "description": SUMMARY, "version": version}
    common = SETTINGS | {"Labels": {f"org.opencontainers.image.{name}": value for name, value in about.items()}}

    def variant(mount_points: Tree, settings: Mapping[str, object]) -> Image:
        layers = *shared, Layer.of(mount_points)
        rootfs = {"type": "layers", "diff_ids": [layer.digest for layer in layers]}
        history = [{"created": iso_time(), "created_by": step} for step in ("Debian packages", "ashlar", "mount points")]
        config = {**platform, "created": iso_time(), "config": {**common, **settings}, "rootfs": rootfs, "history": history}
        return Image(platform, to_json(config), [layer.compressed for layer in layers])

    return {
        # New volumes take their owner from these mount points.
        "": variant({f"data{number or ''}": Directory(owner=USER) for number in range(17)}, {"User": f"{USER}:{USER}"}),
        # Runs as root, as MinIO's image does, so it can write to the mounts that Docker creates.
        "-root": variant({"data": Directory(0o1777)}, {"Volumes": {"/data": {}}}),
    }


def docker_archive(images: Mapping[str, Image]) -> bytes:
    """`images` is keyed by name and tag."""
    tree: Tree = {}
    manifest = [
        {"RepoTags": [tag], "Config": store(tree, image.config), "Layers": [store(tree, layer) for layer in image.layers]}
        for tag, image in images.items()
    ]
    return tar(tree | {"manifest.json": File(to_json(manifest))})


def oci_archive(images: Mapping[str, Sequence[Image]]) -> bytes:
    """`images` has, for each tag, the image of each architecture."""
    tree: Tree = {"oci-layout": File(to_json({"imageLayoutVersion": "1.0.0"}))}

    def descriptor(kind: str, content: bytes) -> dict[str, Any]:
        store(tree, content)
        return {"mediaType": f"{MEDIA_TYPE}.{kind}", "digest": f"sha256:{sha256(content)}", "size": len(content)}

    def manifest(image: Image) -> dict[str, Any]:
        layers = [descriptor("layer.v1.tar+gzip", layer) for layer in image.layers]
        content = document("manifest", config=descriptor("config.v1+json", image.config), layers=layers)
        return descriptor("manifest.v1+json", content) | {"platform": image.platform}

    def index(tag: str) -> dict[str, Any]:
        content = document("index", manifests=[manifest(image) for image in images[tag]])
        return descriptor("index.v1+json", content) | {"annotations": {"org.opencontainers.image.ref.name": tag}}

    tree["index.json"] = File(document("index", manifests=[index(tag) for tag in images]))
    return tar(tree)


def document(kind: str, **fields: object) -> bytes:
    return to_json({"schemaVersion": 2, "mediaType": f"{MEDIA_TYPE}.{kind}.v1+json", **fields})


def store(tree: Tree, content: bytes) -> str:
    path = f"blobs/sha256/{sha256(content)}"
    tree[path] = File(content)
    return path
