"""The image's configuration and manifests, in an OCI archive that `docker load` reads too."""

import functools
import gzip
import hashlib
import json
from datetime import UTC, datetime

from . import bitnami, machines, rootfs

MEDIA_TYPE = "application/vnd.oci.image."

# Keep tools/package/Containerfile the same. As in etcd's image there is no entry point, and no variable sets a flag of
# etcd: a member refuses to start if a flag is given both ways.
CONFIG = {
    "Cmd": ["/usr/local/bin/etcd"],
    "Env": ["PATH=/usr/local/bin", "ETCD_ADOPT_ETCD_DATA=true"],
    "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}},
    "WorkingDir": rootfs.DATA_DIR,
}


def users(tag: str) -> dict[str, str]:
    """The user of each tag. kubeadm's pod names no user, and only root can read its files.

    kubeadm compares tags as semantic versions, in which "10-root" is text and below "9-root". So "root" comes before the
    numbers, which also ranks the tag above all that end in "-root". That form remains for those who use it.
    """
    return {tag: f"{rootfs.USER_ID}:{rootfs.USER_ID}", tag.replace("-graven.", "-graven.root."): "0:0", f"{tag}-root": "0:0"}


def digest(content: bytes) -> str:
    return "sha256:" + hashlib.sha256(content).hexdigest()


def as_json(value: object) -> bytes:
    return json.dumps(value, sort_keys=True, separators=(",", ":")).encode()


def path_of(descriptor: dict) -> str:
    return "blobs/" + descriptor["digest"].replace(":", "/")


def document(kind: str, **fields: object) -> bytes:
    return as_json({"schemaVersion": 2, "mediaType": f"{MEDIA_TYPE}{kind}.v1+json", **fields})


def build(name: str, tag: str, version: str, layers: dict[str, bytes], time: int) -> bytes:
    """`layers` has a tar file for each architecture. With several, each tag names an index of their images."""
    files = {"oci-layout": as_json({"imageLayoutVersion": "1.0.0"})}

    def add_blob(kind: str, content: bytes) -> dict:
        descriptor = {"mediaType": MEDIA_TYPE + kind, "digest": digest(content), "size": len(content)}
        files[path_of(descriptor)] = content
        return descriptor

    created = datetime.fromtimestamp(time, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    about = {"title": "Graven", "version": version, "licenses": "Apache-2.0"}
    labels = {f"org.opencontainers.image.{key}": value for key, value in about.items()}
    # Each tag has its own settings, and perhaps further layers.
    variants = {own_tag: ({"User": user}, []) for own_tag, user in users(tag).items()}
    variants.setdefault(tag.replace("-graven.", "-graven.bitnami."), (bitnami.CONFIG, [bitnami.layer(time)]))
    add_layer = functools.cache(lambda tar: add_blob("layer.v1.tar+gzip", gzip.compress(tar, 6, mtime=0)))
    # Docker's own format has one architecture.
    docker_arch = machines.NATIVE_ARCH if machines.NATIVE_ARCH in layers else min(layers)
    tags, for_docker = [], []
    for own_tag, (settings, further) in variants.items():
        images, full_name = [], f"{name}:{own_tag}"
        for arch, tar in sorted(layers.items()):
            tars = [tar, *further]
            blobs = list(map(add_layer, tars))
            platform = {"os": "linux", "architecture": arch}
            config = add_blob("config.v1+json", as_json(platform | {
                "created": created,
                "config": CONFIG | settings | {"Labels": labels},
                "rootfs": {"type": "layers", "diff_ids": list(map(digest, tars))},
                "history": [{"created": created, "created_by": "tools/package/image"}] * len(tars),
            }))
            manifest = add_blob("manifest.v1+json", document("manifest", config=config, layers=blobs))
            images.append(manifest | {"platform": platform})
            if arch == docker_arch:
                for_docker.append({"Config": path_of(config), "RepoTags": [full_name], "Layers": list(map(path_of, blobs))})
        target = images[0] if len(images) == 1 else add_blob("index.v1+json", document("index", manifests=images))
        names = {"org.opencontainers.image.ref.name": own_tag, "io.containerd.image.name": full_name}
        tags.append(target | {"annotations": names})
    files |= {"index.json": document("index", manifests=tags), "manifest.json": as_json(for_docker)}
    return rootfs.as_tar({path: {"mode": 0o644} for path in files}, files, time)
