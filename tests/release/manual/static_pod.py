"""The steps of tests/compat/kubernetes/static-pod, which prepares the namespaces. The node is a machine of tests/release/manual. The
kubelet runs without an API server, and the images are imported instead of pulled, so crictl is still a stand-in.
"""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path
from unittest import mock

from graven_harness.paths import REPOSITORY
from machines import Machine, Site, eventually
from oci import archive, rootfs
from oci.machines import NATIVE_ARCH
from procedures import ctl, expect, revision, voters

TOOLS = ["etcd", "kubeadm", "kubelet", "kubectl", "containerd", "containerd-shim-runc-v2", "ctr", "runc"]
REGISTRY = "registry.example.com"
ETCD_TAG = "3.7.1-root"

# The disabled plugins would load kernel modules, or write to /opt.
CONTAINERD = f"""version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs",
                    "io.containerd.snapshotter.v1.zfs", "io.containerd.snapshotter.v1.overlayfs"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{REGISTRY}/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "native"
"""
KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration",
    "staticPodPath": "/etc/kubernetes/manifests", "volumePluginDir": "/var/lib/kubelet/volume-plugins",
    "authentication": {"webhook": {"enabled": False}}, "authorization": {"mode": "AlwaysAllow"}, "enableServer": False,
    "cgroupsPerQOS": False, "enforceNodeAllocatable": [], "oomScoreAdj": 0, "protectKernelDefaults": True,
    "failSwapOn": False, "makeIPTablesUtilChains": False, "localStorageCapacityIsolation": False, "resolvConf": "",
}
KUBEADM = f"""apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {{advertiseAddress: 10.0.0.1}}
nodeRegistration: {{name: m1, criSocket: "unix:///run/containerd/containerd.sock"}}
patches: {{directory: /etc/kubernetes/patches}}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: v1.34.3
etcd:
  local: {{dataDir: /var/lib/etcd, imageRepository: {REGISTRY}, imageTag: {ETCD_TAG}}}
"""


def write_image(program: Path, tag: str, directory: Path) -> None:
    """Writes an image of one program and its libraries. The tag for root ends in -root."""
    libraries = re.findall(r"/\S+", subprocess.run(["ldd", program], capture_output=True, text=True).stdout)
    files = {f"bin/{program.name}": program.read_bytes()} | {path[1:]: Path(path).read_bytes() for path in libraries}
    layers = {NATIVE_ARCH: rootfs.as_tar({path: {"mode": 0o755} for path in files}, files, 0)}
    with mock.patch.object(archive, "CONFIG", {"Cmd": [f"/bin/{program.name}"], "Env": ["PATH=/bin"]}):
        (directory / f"{program.name}.tar").write_bytes(archive.build(f"{REGISTRY}/{program.name}", tag, tag, layers, 0))


def start_node(node: Machine, work: Path, programs: Path) -> None:
    subprocess.run(["cc", "-static", "-xc", "-", "-o", work / "pause"], check=True,
                   input=b"#include <unistd.h>\nint main(void) { return pause(); }")
    write_image(work / "pause", "1", work)
    write_image(work / "bin/etcd", ETCD_TAG.removesuffix("-root"), work)
    subprocess.run([REPOSITORY / "tools/package/image", "--programs", programs, "--repository", f"{REGISTRY}/graven",
                    "--out", work], check=True)
    node.write("/etc/containerd/config.toml", CONTAINERD)
    node.write("/etc/kubelet.json", json.dumps(KUBELET))
    node.write("/etc/kubeadm.yaml", KUBEADM)
    node.write("/etc/machine-id", "1" * 32)
    node.run(f"""
        ln -s /run /var/run; mkdir -p /etc/kubernetes/patches; ip route add default dev eth0
        mount -t tmpfs none /mnt/backup; mount --make-rshared /
        containerd 2>>/var/log/journal &
        for image in {work}/*.tar; do ctr --namespace k8s.io images import --snapshotter native $image; done
        for name in ca server peer healthcheck-client; do kubeadm init phase certs etcd-$name --config /etc/kubeadm.yaml; done
        kubeadm init phase etcd local --config /etc/kubeadm.yaml
        kubelet --config /etc/kubelet.json --hostname-override m1 --node-ip {node.ip} 2>>/var/log/journal &""")


def follow_manual(node: Machine) -> None:
    def metrics() -> str:
        return node.run("curl -sSf http://127.0.0.1:2381/metrics")

    node.paste("KUBERNETES: Prepare")
    node.run(". /etc/graven/admin.sh; wait_for_member")
    ctl(node, "put greeting from-etcd")
    print(ctl(node, "doctor --before-migration --sample 0"))
    ids = voters(node)
    node.paste("KUBERNETES: Change the image")
    expect([node], "greeting", "from-etcd")
    ctl(node, "put greeting from-graven")
    # The kubelet sends the liveness probe, which is a serializable read, only after the startup probe has passed.
    eventually("the probes pass", lambda: bool(re.search(r'status="success",type="livez"\} [1-9]', metrics())))
    assert "Seccomp:\t2" in node.run("cat /proc/$(pgrep -x etcd)/status")

    node.paste("KUBERNETES: Back up", 1, 2)
    eventually("the backup is complete", lambda: f"\ngraven_backup_revision {revision(node)}\n" in metrics())
    print(node.paste("KUBERNETES: Back up", 3))
    node.paste("KUBERNETES: Upgrade")
    node.paste("KUBERNETES: The quorum is lost")
    assert voters(node) == ids
    node.run("SOURCE=(restore --backup-url /mnt/backup/graven --backup-key-file $KEY"
             " --history $(ls /mnt/backup/graven | sed -n 1p))")
    node.paste("KUBERNETES: Restore", 2, 3, 4)

    node.run(f"IMAGE={REGISTRY}/etcd:{ETCD_TAG}")
    node.paste("KUBERNETES: Back to etcd", 2, 3, 4)
    assert "graven_" not in metrics()
    expect([node], "greeting", "from-graven")
    # kubeadm applies the backup's patch when it writes the manifest again.
    node.run('stop_member; kubeadm init phase etcd local --config /etc/kubeadm.yaml; grep ETCD_BACKUP_URL "$MANIFEST"')


def main(programs: Path, work: Path) -> None:
    tools = {name: Path(shutil.which(name) or sys.exit(f"{name} is not on the PATH")) for name in TOOLS}
    site = Site(work, tools | {name: programs / name for name in ("gravenctl", "gravenutl")})
    node = site.machine(1)
    try:
        start_node(node, work, programs)
        follow_manual(node)
    except AssertionError:
        print(site.logs(), *(log.read_text()[-2000:] for log in node.path("/var/log/pods").glob("*/*/*.log")), sep="\n")
        raise
    print("the procedures work under the kubelet")


if __name__ == "__main__":
    main(Path(sys.argv[1]), Path(sys.argv[2]))
