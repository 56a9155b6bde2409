"""Generates test certificates, and runs servers that present invalid ones."""

import os
import socket
import ssl
import subprocess
import threading
from pathlib import Path

KEY = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]


def openssl(directory: str | Path, *args: str) -> None:
    subprocess.run(["openssl", *args], cwd=directory, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def sign(directory: str | Path, name: str, subject: str, days: int, hosts: str) -> None:
    """Creates a certificate signed by the CA `ours`."""
    openssl(directory, "req", *KEY, "-keyout", f"{name}.key", "-out", f"{name}.csr", "-subj", subject)
    with open(os.path.join(directory, "extensions"), "w", encoding="ascii") as file:
        file.write(f"subjectAltName={hosts}\nextendedKeyUsage=serverAuth,clientAuth\n")
    openssl(directory, "x509", "-req", "-in", f"{name}.csr", "-CA", "ours.pem", "-CAkey", "ours.key", "-days", str(days),
            "-extfile", "extensions", "-out", f"{name}.pem")


def make_ca(directory: str, name: str) -> None:
    """Creates NAME.pem and NAME.key. Python rejects a CA without `keyUsage`."""
    openssl(directory, "req", "-x509", *KEY, "-keyout", f"{name}.key", "-out", f"{name}.pem", "-subj", f"/CN={name}",
            "-days", "30", "-addext", "keyUsage=critical,keyCertSign,cRLSign")


def make(directory: str) -> str:
    """Creates two CAs and the certificates signed by `ours`, each as NAME.pem and NAME.key."""
    os.mkdir(directory)
    for name in ("ours", "others"):
        make_ca(directory, name)
    loopback = "IP:127.0.0.1,DNS:localhost"
    for name, days, hosts in [("server", 30, loopback), ("client", 30, loopback), ("expired", 0, loopback),
                              ("elsewhere", 30, "IP:192.0.2.1,DNS:elsewhere.example")]:
        sign(directory, name, f"/CN={name}", days, hosts)
    openssl(directory, "genrsa", "-out", "rsa.key", "2048")
    with open(os.path.join(directory, "empty"), "w", encoding="ascii"):
        pass
    return directory


def serve_certificate(directory: str, name: str) -> str:
    """Starts a server that presents the certificate `name` and then closes the connection. Returns its address."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(os.path.join(directory, f"{name}.pem"), os.path.join(directory, f"{name}.key"))
    context.set_alpn_protocols(["h2"])
    listener = socket.create_server(("127.0.0.1", 0))

    def serve() -> None:
        while True:
            client, _ = listener.accept()
            client.settimeout(60)
            try:
                context.wrap_socket(client, server_side=True).close()
            except OSError:
                client.close()

    threading.Thread(target=serve, daemon=True).start()
    return f"127.0.0.1:{listener.getsockname()[1]}"
