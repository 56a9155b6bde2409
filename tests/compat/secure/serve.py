#!/usr/bin/env python3
"""Runs a command beside a server that lets in who has a certificate and logs in.

usage: serve.py WITH-SERVER PROGRAM COMMAND...

In the command {0} stands for HOST:PORT, and {certificates} for a folder with ours.pem (the authority), client.pem and
client.key. The JSON gateway refuses certificates that name somebody: it wants nameless.pem and nameless.key. users.py
says who may do what.
"""

import os
import subprocess
import sys
import tempfile

sys.path.insert(0, os.path.join(os.path.dirname(__file__), "..", "ctl"))

import certificates


def main() -> int:
    with_server, program, *command = sys.argv[1:]
    with tempfile.TemporaryDirectory() as folder:
        # Tours run as other users, too.
        os.chmod(folder, 0o755)
        pki = certificates.make(os.path.join(folder, "certificates"))
        certificates.sign(pki, "nameless", "/O=clients", 30, "DNS:localhost")
        for name in ("client", "nameless"):
            os.chmod(os.path.join(pki, f"{name}.key"), 0o644)
        flags = ["--client-cert-auth", f"--trusted-ca-file={pki}/ours.pem", f"--cert-file={pki}/server.pem",
                 f"--key-file={pki}/server.key", "--bcrypt-cost=4"]
        words = [word.replace("{certificates}", pki) for word in command]
        return subprocess.call([with_server, "--server", program, *(f"--flag={flag}" for flag in flags), "--",
                                sys.executable, os.path.join(os.path.dirname(__file__), "users.py"), "{0}", pki, *words])


if __name__ == "__main__":
    sys.exit(main())
