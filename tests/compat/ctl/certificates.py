"""Certificates for the comparison of gravenctl with etcdctl, and servers that show wrong ones."""

import os
import socket
import ssl
import subprocess
import threading

KEY = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"]


def openssl(folder, *words):
    subprocess.run(["openssl", *words], cwd=folder, check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def sign(folder, name, subject, days, hosts):
    """A certificate of the first authority."""
    openssl(folder, "req", *KEY, "-keyout", f"{name}.key", "-out", f"{name}.csr", "-subj", subject)
    with open(os.path.join(folder, "extensions"), "w", encoding="ascii") as file:
        file.write(f"subjectAltName={hosts}\nextendedKeyUsage=serverAuth,clientAuth\n")
    openssl(folder, "x509", "-req", "-in", f"{name}.csr", "-CA", "ours.pem", "-CAkey", "ours.key", "-days", str(days),
            "-extfile", "extensions", "-out", f"{name}.pem")


def make(folder):
    """Two authorities, and what the first has signed: NAME.pem and NAME.key each."""
    os.mkdir(folder)
    for name in ("ours", "others"):
        openssl(folder, "req", "-x509", *KEY, "-keyout", f"{name}.key", "-out", f"{name}.pem", "-subj", f"/CN={name}",
                "-days", "30")
    here = "IP:127.0.0.1,DNS:localhost"
    for name, days, hosts in [("server", 30, here), ("client", 30, here), ("expired", 0, here),
                              ("elsewhere", 30, "IP:192.0.2.1,DNS:elsewhere.example")]:
        sign(folder, name, f"/CN={name}", days, hosts)
    openssl(folder, "genrsa", "-out", "rsa.key", "2048")
    with open(os.path.join(folder, "empty"), "w", encoding="ascii"):
        pass
    return folder


def impostor(folder, name):
    """Shows the certificate `name` to whoever comes, and has nothing to say. Returns its address."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(os.path.join(folder, f"{name}.pem"), os.path.join(folder, f"{name}.key"))
    context.set_alpn_protocols(["h2"])
    listener = socket.create_server(("127.0.0.1", 0))

    def serve():
        while True:
            client, _ = listener.accept()
            client.settimeout(5)
            try:
                context.wrap_socket(client, server_side=True).close()
            except OSError:
                client.close()

    threading.Thread(target=serve, daemon=True).start()
    return f"127.0.0.1:{listener.getsockname()[1]}"
