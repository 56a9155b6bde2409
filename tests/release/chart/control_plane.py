"""A real API server and controller manager, with a stand-in for cert-manager. The API server stores in a Graven."""

import base64
import http.client
import json
import os
import ssl
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from graven_harness.certificates import KEY, make_ca, openssl, sign
from graven_harness.processes import TIMEOUT, ProcessGroup, wait_until

# The address of the bridge, in the network namespace that tests/release/chart/run creates.
ADDRESS, PORT = "10.99.0.1", 6443
TOKEN = "administrator"
CONTROLLERS = "statefulset,disruption,garbagecollector,serviceaccount,root-ca-cert-publisher,pvc-protection"


def run(*args: str, stdin: str | None = None) -> str:
    result = subprocess.run(args, input=stdin, capture_output=True, text=True, timeout=2 * TIMEOUT, check=False)
    assert result.returncode == 0, f"{' '.join(args)}: {result.stdout}{result.stderr}"
    return result.stdout


def custom_resource(kind: str) -> dict[str, Any]:
    plural, schema = f"{kind.lower()}s", {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    return {"metadata": {"name": f"{plural}.cert-manager.io"},
            "spec": {"group": "cert-manager.io", "scope": "Namespaced", "names": {"kind": kind, "plural": plural},
                     "versions": [version]}}


class ControlPlane:
    def __init__(self, programs: ProcessGroup, directory: Path, graven: Path) -> None:
        for command in ["link set lo up", "link add bridge0 type bridge", f"addr add {ADDRESS}/16 dev bridge0",
                        "link set bridge0 up"]:
            run("ip", *command.split())
        ca, accounts, config = (str(directory / name) for name in ("ours.pem", "accounts.key", "kubeconfig"))
        make_ca(directory, "ours")
        sign(directory, "api", "/CN=api", 1, f"IP:{ADDRESS}")
        openssl(directory, "genrsa", "-out", accounts, "2048")
        (directory / "tokens.csv").write_text(f"{TOKEN},admin,admin,system:masters\n")
        self.tls = ssl.create_default_context(cafile=ca)
        cluster = {"server": f"https://{ADDRESS}:{PORT}", "certificate-authority": ca}
        Path(config).touch(0o600)
        Path(config).write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": TOKEN}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}]}))
        os.environ.update(KUBECONFIG=config, HOME=str(directory), NO_PROXY="*", no_proxy="*")

        # The election timeout raises the request timeout, for a busy disk.
        programs.start("the API server's store",
                       [str(graven), "--data-dir", str(directory / "store"), "--election-timeout=15000"])
        programs.start("the API server", [
            "kube-apiserver", "--etcd-servers=http://127.0.0.1:2379", f"--bind-address={ADDRESS}",
            f"--secure-port={PORT}",
            f"--advertise-address={ADDRESS}", "--endpoint-reconciler-type=none", "--authorization-mode=RBAC",
            f"--tls-cert-file={directory}/api.pem", f"--tls-private-key-file={directory}/api.key",
            f"--token-auth-file={directory}/tokens.csv", "--service-account-issuer=https://localhost",
            f"--service-account-key-file={accounts}", f"--service-account-signing-key-file={accounts}",
            "--service-cluster-ip-range=10.98.0.0/24", "--enable-priority-and-fairness=false"])
        wait_until("the API server is ready", self.is_ready)
        for kind in ("Issuer", "Certificate"):
            self.request("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", custom_resource(kind))
        wait_until("cert-manager's kinds are served",
                   lambda: len((self.request("GET", "/apis/cert-manager.io/v1") or {}).get("resources", [])) == 2)
        programs.start("the controller manager", [
            "kube-controller-manager", f"--kubeconfig={config}", f"--controllers={CONTROLLERS}", f"--root-ca-file={ca}",
            "--leader-elect=false", "--secure-port=0", f"--flex-volume-plugin-dir={directory}/plugins"])

    def is_ready(self) -> bool:
        try:
            return self.send("GET", "/readyz").status == 200
        except OSError:
            return False

    def send(self, method: str, path: str, body: object = None) -> http.client.HTTPResponse:
        connection = http.client.HTTPSConnection(ADDRESS, PORT, context=self.tls)
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind, "Connection": "close"}
        connection.request(method, path, None if body is None else json.dumps(body), headers)
        return connection.getresponse()

    def request(self, method: str, path: str, body: object = None) -> Any:
        """Returns None if the object is missing or has been replaced."""
        with self.send(method, path, body) as response:
            text = response.read()
        if response.status in (404, 409):
            return None
        assert response.status < 300, f"{method} {path}: {text!r}"
        return json.loads(text)

    def get(self, namespace: str, path: str) -> Any:
        return self.request("GET", f"/api/v1/namespaces/{namespace}/{path}")

    def watch(self, path: str) -> Iterator[dict[str, Any]]:
        return map(json.loads, self.send("GET", f"{path}?watch=true"))

    def create_secret(self, namespace: str, name: str, files: dict[str, str]) -> None:
        secret = {"metadata": {"name": name}, "stringData": files}
        self.request("POST", f"/api/v1/namespaces/{namespace}/secrets", secret)

    def secret(self, namespace: str, name: str) -> dict[str, str] | None:
        """Issues the Secret first if a Certificate names it."""
        if found := self.get(namespace, f"secrets/{name}"):
            return {key: base64.b64decode(value).decode() for key, value in found["data"].items()}
        custom = f"/apis/cert-manager.io/v1/namespaces/{namespace}"
        specs = [certificate["spec"] for certificate in self.request("GET", f"{custom}/certificates")["items"]]
        spec = next((spec for spec in specs if spec["secretName"] == name), None)
        issuer = spec and self.request("GET", f"{custom}/issuers/{spec['issuerRef']['name']}")
        if not issuer:
            return None
        ca = None
        if "selfSigned" not in issuer["spec"]:
            ca = self.secret(namespace, issuer["spec"]["ca"]["secretName"])
            if not ca:
                return None
        # Of two concurrent attempts, the API server keeps the first.
        self.create_secret(namespace, name, issue(spec, ca))
        return self.secret(namespace, name)


def issue(spec: dict[str, Any], ca: dict[str, str] | None) -> dict[str, str]:
    """The Secret for the spec of a Certificate. Without `ca` the certificate signs itself."""
    usages = {"server auth": "serverAuth", "client auth": "clientAuth"}
    extensions = {
        "basicConstraints": f"critical,CA:{'TRUE' if spec.get('isCA') else 'FALSE'}",
        "keyUsage": "critical,keyCertSign" if spec.get("isCA") else "",
        "subjectKeyIdentifier": "hash",
        "authorityKeyIdentifier": "keyid" if ca else "",
        "extendedKeyUsage": ",".join(usages[usage] for usage in spec.get("usages", []) if usage in usages),
        "subjectAltName": ",".join(f"DNS:{name}" for name in spec.get("dnsNames", [])),
    }
    options = [word for name, value in extensions.items() if value for word in ("-addext", f"{name}={value}")]
    with tempfile.TemporaryDirectory() as directory:
        if ca:
            for name, text in ca.items():
                Path(directory, f"issuer-{name}").write_text(text)
            options += ["-CA", "issuer-tls.crt", "-CAkey", "issuer-tls.key"]
        subject = f"/CN={spec['commonName']}" if "commonName" in spec else "/O=test"
        openssl(directory, "req", "-x509", *KEY, "-config", os.devnull, "-keyout", "tls.key", "-out", "tls.crt",
                "-subj", subject, *options)
        files = {name: Path(directory, name).read_text() for name in ("tls.crt", "tls.key")}
    return {**files, "ca.crt": (ca or files)["tls.crt"]}
