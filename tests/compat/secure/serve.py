#!/usr/bin/env python3
"""Runs a command against a server that requires a client certificate and a login.

usage: serve.py WITH-SERVER PROGRAM COMMAND...

In the command, {0} expands to HOST:PORT and {certificates} to a directory with ours.pem (the CA), client.pem and
client.key. etcd's JSON gateway rejects certificates with a common name, so use nameless.pem and nameless.key for it.
users.py lists the users and their permissions.
"""

import os
import subprocess
import sys
import tempfile

from graven_harness import certificates


def main() -> int:
    with_server, program, *command = sys.argv[1:]
    with tempfile.TemporaryDirectory() as directory:
        # Some tours run as another user.
        os.chmod(directory, 0o755)
        pki = certificates.make(os.path.join(directory, "certificates"))
        certificates.sign(pki, "nameless", "/O=clients", 30, "DNS:localhost")
        for name in ("client", "nameless"):
            os.chmod(os.path.join(pki, f"{name}.key"), 0o644)
        flags = ["--client-cert-auth", f"--trusted-ca-file={pki}/ours.pem", f"--cert-file={pki}/server.pem",
                 f"--key-file={pki}/server.key", "--bcrypt-cost=4"]
        args = [word.replace("{certificates}", pki) for word in command]
        return subprocess.call([with_server, "--server", program, *(f"--flag={flag}" for flag in flags), "--",
                                sys.executable, os.path.join(os.path.dirname(__file__), "users.py"), "{0}", pki, *args])


if __name__ == "__main__":
    sys.exit(main())
