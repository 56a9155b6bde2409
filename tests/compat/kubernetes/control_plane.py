"""A member with a continuous backup, an API server, a controller manager and a scheduler, all on loopback and with
kubeadm's certificates. There is no kubelet.
"""

import base64
import http.client
import json
import os
import re
import ssl
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from graven_harness.environment import TEST_ENV
from graven_harness.member import Member
from graven_harness.processes import ProcessGroup, free_ports, free_url, wait_until

# kubeadm rejects a loopback address here. Nothing connects to this one.
ADVERTISED = "192.0.2.1"


class ApiServer:
    """API servers with the same directory share the certificates that one of them has made with `run_kubeadm`."""

    def __init__(self, programs: ProcessGroup, directory: Path, kubernetes: Path, graven: Path) -> None:
        self.programs, self.directory, self.graven, self.kubernetes = programs, directory, graven, kubernetes.resolve()
        [self.port] = free_ports(1)

    def run_kubeadm(self) -> None:
        directory, kubeadm, api = self.directory, self.kubernetes / "kubeadm", {"apiVersion": "kubeadm.k8s.io/v1beta4"}
        version = subprocess.check_output([kubeadm, "version", "-o", "short"], text=True).strip()
        (directory / "kubeadm.yaml").write_text("".join(f"---\n{json.dumps(part)}\n" for part in [
            {**api, "kind": "InitConfiguration", "localAPIEndpoint": {"advertiseAddress": ADVERTISED, "bindPort": self.port},
             "nodeRegistration": {"name": "node", "criSocket": f"unix://{directory}/unused.sock"}},
            {**api, "kind": "ClusterConfiguration", "kubernetesVersion": version, "certificatesDir": f"{directory}/pki",
             "apiServer": {"certSANs": ["127.0.0.1"]}}]))
        users = [["kubeconfig", user, f"--kubeconfig-dir={directory}"] for user in ("super-admin", "controller-manager", "scheduler")]
        for phase in [["certs", "all"], *users]:
            subprocess.run([kubeadm, "init", "phase", *phase, f"--config={directory}/kubeadm.yaml"], check=True,
                           stdout=subprocess.DEVNULL)
        for config in directory.glob("*.conf"):
            config.write_text(config.read_text().replace(ADVERTISED, "127.0.0.1"))
        parts = re.findall(r"client-\w+-data: (\S+)", (directory / "super-admin.conf").read_text())
        (directory / "admin.pem").write_bytes(b"".join(map(base64.b64decode, parts)))

    def member_flags(self) -> list[str]:
        pki = self.directory / "pki"
        return [f"--cert-file={pki}/etcd/server.crt", f"--key-file={pki}/etcd/server.key", "--client-cert-auth",
                f"--trusted-ca-file={pki}/etcd/ca.crt", "--watch-progress-notify-interval=5s"]

    def start(self, name: str, url: str, *flags: str) -> None:
        pki = self.directory / "pki"
        self.process = self.programs.start(name, [
            f"{self.kubernetes}/kube-apiserver", f"--etcd-servers={url}", f"--etcd-cafile={pki}/etcd/ca.crt",
            f"--etcd-certfile={pki}/apiserver-etcd-client.crt", f"--etcd-keyfile={pki}/apiserver-etcd-client.key",
            "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none",
            f"--secure-port={self.port}", f"--client-ca-file={pki}/ca.crt", f"--tls-cert-file={pki}/apiserver.crt",
            f"--tls-private-key-file={pki}/apiserver.key", "--authorization-mode=Node,RBAC",
            "--service-account-issuer=https://localhost", f"--service-account-key-file={pki}/sa.pub",
            f"--service-account-signing-key-file={pki}/sa.key", "--service-cluster-ip-range=10.96.0.0/12", *flags])
        self.context = ssl.create_default_context(cafile=pki / "ca.crt")
        self.context.load_cert_chain(self.directory / "admin.pem")

    def wait_until_ready(self) -> None:
        wait_until("the API server is ready", lambda: self.request("GET", "/readyz")[0] == 200,
                   lambda error: isinstance(error, OSError), interval=1)

    def connect(self) -> http.client.HTTPSConnection:
        return http.client.HTTPSConnection("127.0.0.1", self.port, timeout=120, context=self.context)

    def request(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """Returns the status and body of the response."""
        connection = self.connect()
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        try:
            connection.request(method, path, body and json.dumps(body), {"Content-Type": kind})
            response = connection.getresponse()
            text = response.read()
        finally:
            connection.close()
        return response.status, json.loads(text) if text[:1] == b"{" else text.decode()

    def call(self, method: str, path: str, body: object = None) -> Any:
        status, response = self.request(method, path, body)
        assert status < 300, f"{method} {path}: {response}"
        return response


class ControlPlane(ApiServer):
    """`encrypted` names the resources that the API server encrypts."""

    def __init__(self, programs: ProcessGroup, directory: Path, kubernetes: Path, graven: Path, encrypted: list[str], *,
                 cbor: bool = False, api_flags: Sequence[str] = (), controller_flags: Sequence[str] = ()) -> None:
        super().__init__(programs, directory, kubernetes, graven)
        self.run_kubeadm()
        pki, url = directory / "pki", free_url("https")
        (directory / "backup").mkdir()
        self.backup = f"--backup-url={directory}/backup"
        self.ctl_flags = (f"--endpoints={url} --cacert={pki}/etcd/ca.crt --cert={pki}/etcd/healthcheck-client.crt "
                          f"--key={pki}/etcd/healthcheck-client.key --command-timeout=60s --dial-timeout=60s")
        tls = ssl.create_default_context(cafile=pki / "etcd/ca.crt")
        tls.load_cert_chain(pki / "etcd/healthcheck-client.crt", pki / "etcd/healthcheck-client.key")
        self.member = Member(graven / "graven", directory / "member", url=url, group=programs, tls=tls)
        self.member.start(self.backup, "--backup-max-lag=1s", *self.member_flags())
        keys = [{"name": "key1", "secret": base64.b64encode(os.urandom(32)).decode()}]
        (directory / "encryption.json").write_text(json.dumps({
            "apiVersion": "apiserver.config.k8s.io/v1", "kind": "EncryptionConfiguration",
            "resources": [{"resources": encrypted, "providers": [{"aesgcm": {"keys": keys}}]}]}))
        self.start("the API server", url, f"--encryption-provider-config={directory}/encryption.json",
                   "--delete-collection-workers=16", f"--feature-gates=CBORServingAndStorage={str(cbor).lower()}", *api_flags)
        self.wait_until_ready()
        self.controllers = programs.start("the controller manager", [
            f"{kubernetes}/kube-controller-manager", f"--kubeconfig={directory}/controller-manager.conf", "--secure-port=0",
            f"--root-ca-file={pki}/ca.crt", f"--service-account-private-key-file={pki}/sa.key",
            "--use-service-account-credentials", f"--flex-volume-plugin-dir={directory}/plugins",
            # A busy machine must not cost it the leadership.
            "--leader-elect-lease-duration=60s", "--leader-elect-renew-deadline=50s", *controller_flags])
        programs.start("the scheduler", [f"{kubernetes}/kube-scheduler", f"--kubeconfig={directory}/scheduler.conf",
                                         "--secure-port=0", "--leader-elect=false"])

    def define_widgets(self) -> None:
        schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        self.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", {
            "metadata": {"name": "widgets.example.com"},
            "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
                     "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]}})

    def run(self, line: str) -> subprocess.CompletedProcess[str]:
        """Runs a command as an operator pastes it."""
        env = {"PATH": f"{self.graven}:{self.kubernetes}:{os.environ['PATH']}", "HOME": str(self.directory),
               "KUBECONFIG": f"{self.directory}/super-admin.conf", **TEST_ENV}
        return subprocess.run(["bash", "-c", line], env=env, check=False,
                              stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def shell(self, line: str, code: int = 0) -> str:
        """Runs a command, and checks its exit code."""
        done = self.run(line)
        assert done.returncode == code, f"{line}: exit {done.returncode}\n{done.stdout}"
        return done.stdout

    def ctl(self, line: str, code: int = 0) -> str:
        return self.shell(f"gravenctl {self.ctl_flags} {line}", code)

    def revision(self) -> int:
        return json.loads(self.ctl("get any -w json"))["header"]["revision"]
