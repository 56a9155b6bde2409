"""A kube-apiserver on members that have kubeadm's flags and mutual TLS."""

import http.client
import json
import os
import ssl
from pathlib import Path
from typing import Any

from . import certificates
from .member import Member
from .processes import Process, ProcessGroup, free_ports, free_url

TOKEN = "letmein"


class Cluster:
    """The members and the API server that uses them."""

    def __init__(self, programs: ProcessGroup, directory: str, member: str, size: int, *flags: str) -> None:
        pki = certificates.make(f"{directory}/pki")
        self.directory, self.pki, self.programs = directory, pki, programs
        [self.api], tls = free_ports(1), ssl.create_default_context(cafile=f"{pki}/ours.pem")
        tls.load_cert_chain(f"{pki}/client.pem", f"{pki}/client.key")
        # The flags that kubeadm uses, and the variable that Graven's image sets.
        flags = ("--snapshot-count=10000", "--watch-progress-notify-interval=5s",
                 "--feature-gates=InitialCorruptCheck=true", *self.tls_flags(""), *self.tls_flags("peer-"), *flags)
        options = {"env": {**os.environ, "ETCD_ADOPT_ETCD_DATA": "true"}}
        self.members = [Member(member, Path(directory, f"m{n}"), flags, name=f"m{n}", url=free_url("https"),
                               peer_url=free_url("https"), group=programs, options=options, tls=tls, timeout=30)
                        for n in range(size)]
        for each in self.members:
            each.start(cluster=self.members)

    def start_apiserver(self, apiserver: str, *flags: str) -> Process:
        directory, pki, urls = self.directory, self.pki, [member.url for member in self.members]
        with open(f"{directory}/tokens.csv", "w", encoding="ascii") as file:
            file.write(f"{TOKEN},admin,admin,system:masters\n")
        accounts = f"{pki}/rsa.key"
        return self.programs.start("the API server", [
            apiserver, "--etcd-servers", ",".join(urls), "--etcd-cafile", f"{pki}/ours.pem", "--etcd-certfile", f"{pki}/client.pem",
            "--etcd-keyfile", f"{pki}/client.key", "--bind-address=127.0.0.1",
            "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", f"--secure-port={self.api}",
            f"--cert-dir={directory}/api", f"--token-auth-file={directory}/tokens.csv", "--authorization-mode=RBAC",
            "--service-account-issuer=https://localhost", f"--service-account-key-file={accounts}",
            f"--service-account-signing-key-file={accounts}", "--service-cluster-ip-range=10.0.0.0/24",
            "--disable-admission-plugins=ServiceAccount", *flags])

    def tls_flags(self, kind: str) -> list[str]:
        return [f"--{kind}cert-file={self.pki}/server.pem", f"--{kind}key-file={self.pki}/server.key",
                f"--{kind}trusted-ca-file={self.pki}/ours.pem", f"--{kind}client-cert-auth"]

    def connect(self) -> http.client.HTTPSConnection:
        """Connects to the API server, whose certificate is self-signed."""
        context = ssl.create_default_context(cafile=f"{self.directory}/api/apiserver.crt")
        context.check_hostname = False
        return http.client.HTTPSConnection("127.0.0.1", self.api, timeout=30, context=context)

    def request(self, method: str, path: str, body: object = None) -> tuple[int, Any]:
        """Returns the status and body of the response. The status is 0 if there was no response."""
        try:
            connection = self.connect()
            headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": "application/json"}
            connection.request(method, path, json.dumps(body) if body else None, headers)
            response = connection.getresponse()
            text = response.read()
            connection.close()
            return response.status, json.loads(text) if text[:1] == b"{" else text.decode()
        except (OSError, http.client.HTTPException) as error:
            return 0, str(error)

    def is_healthy(self, n: int) -> bool:
        try:
            return '"health":"true"' in self.members[n].send("GET", "/health")
        except (OSError, http.client.HTTPException):
            return False
