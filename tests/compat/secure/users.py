#!/usr/bin/env python3
"""Creates a server's users through the JSON gateway, then runs a command.

usage: users.py HOST:PORT CERTIFICATES COMMAND...

    root     password "secret"   everything
    tour     password "secret"   reads and writes below tour/ and /locks/
    patroni  password "secret"   reads and writes below /service/
    client   no password         reads below tour/; used by clients with client.pem that do not log in
"""

import base64
import http.client
import json
import os
import ssl
import sys

PERMISSIONS = {"tour": ("tour/", "/locks/"), "patroni": ("/service/",)}


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def prefix_range(prefix: str) -> dict[str, str]:
    return {"key": b64(prefix), "range_end": b64(prefix[:-1] + chr(ord(prefix[-1]) + 1))}


def main() -> None:
    endpoint, pki, *command = sys.argv[1:]
    context = ssl.create_default_context(cafile=f"{pki}/ours.pem")
    context.load_cert_chain(f"{pki}/nameless.pem", f"{pki}/nameless.key")
    connection = http.client.HTTPSConnection(endpoint, timeout=120, context=context)

    def call(path: str, **request: object) -> None:
        connection.request("POST", f"/v3/auth/{path}", json.dumps(request))
        response = connection.getresponse()
        text = response.read()
        if response.status != 200:
            sys.exit(f"users.py: {path}: {response.status} {text!r}")

    for role in ("root", "guest", *PERMISSIONS):
        call("role/add", name=role)
    for role, prefixes in PERMISSIONS.items():
        for prefix in prefixes:
            call("role/grant", name=role, perm={"permType": "READWRITE", **prefix_range(prefix)})
    call("role/grant", name="guest", perm={"permType": "READ", **prefix_range("tour/")})
    call("user/add", name="client", options={"no_password": True})
    call("user/grant", user="client", role="guest")
    for user in ("root", *PERMISSIONS):
        call("user/add", name=user, password="secret")
        call("user/grant", user=user, role=user)
    call("enable")
    connection.close()
    os.execvp(command[0], command)


if __name__ == "__main__":
    main()
