"""The variant that replaces Bitnami's etcd image. server/src/config/bitnami.rs has its variables and defaults."""

import tarfile

from . import rootfs

USER_ID = 1001
BASE_DIR = "opt/bitnami/etcd"

CONFIG = {
    "Cmd": [f"/{BASE_DIR}/bin/etcd"],
    "Env": [f"PATH=/{BASE_DIR}/bin:/usr/local/bin", "ETCD_ADOPT_ETCD_DATA=true", "GRAVEN_IMAGE=bitnami"],
    "User": f"{USER_ID}:0",
    "WorkingDir": f"/{BASE_DIR}",
}


def layer(time: int) -> bytes:
    """The second layer, for all architectures. A new named volume gets the owner of the directory that it covers."""
    directory = {"mode": 0o755, "type": tarfile.DIRTYPE}
    entries = dict.fromkeys(["bitnami", "opt", "opt/bitnami", f"{BASE_DIR}/bin"], directory)
    # The group may write too, because OpenShift runs a container as any user of group 0.
    for path in ["bitnami/etcd", "bitnami/etcd/data", BASE_DIR, f"{BASE_DIR}/conf"]:
        entries[path] = directory | {"mode": 0o775, "uid": USER_ID}
    for link, name in rootfs.LINKS.items():
        entries[f"{BASE_DIR}/bin/{link}"] = {"mode": 0o777, "type": tarfile.SYMTYPE, "linkname": f"/usr/local/bin/{name}"}
    return rootfs.as_tar(entries, {}, time)
