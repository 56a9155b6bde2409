#!/usr/bin/env python3
"""Gives a server its users through the JSON gateway, and then runs a command.

usage: users.py HOST:PORT CERTIFICATES COMMAND...

    root     password "secret"   everything
    tour     password "secret"   reads and writes below tour/ and /locks/
    patroni  password "secret"   reads and writes below /service/
    client   no password         reads below tour/: who shows client.pem and does not log in
"""

import base64
import http.client
import json
import os
import ssl
import sys

RIGHTS = {"tour": ("tour/", "/locks/"), "patroni": ("/service/",)}


def b64(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def below(prefix: str) -> dict[str, str]:
    return {"key": b64(prefix), "range_end": b64(prefix[:-1] + chr(ord(prefix[-1]) + 1))}


def main() -> None:
    endpoint, pki, *command = sys.argv[1:]
    context = ssl.create_default_context(cafile=f"{pki}/ours.pem")
    context.load_cert_chain(f"{pki}/nameless.pem", f"{pki}/nameless.key")
    connection = http.client.HTTPSConnection(endpoint, timeout=30, context=context)

    def call(path: str, **request: object) -> None:
        connection.request("POST", f"/v3/auth/{path}", json.dumps(request))
        answer = connection.getresponse()
        text = answer.read()
        if answer.status != 200:
            sys.exit(f"users.py: {path}: {answer.status} {text!r}")

    for role in ("root", "guest", *RIGHTS):
        call("role/add", name=role)
    for role, prefixes in RIGHTS.items():
        for prefix in prefixes:
            call("role/grant", name=role, perm={"permType": "READWRITE", **below(prefix)})
    call("role/grant", name="guest", perm={"permType": "READ", **below("tour/")})
    call("user/add", name="client", options={"no_password": True})
    call("user/grant", user="client", role="guest")
    for user in ("root", *RIGHTS):
        call("user/add", name=user, password="secret")
        call("user/grant", user=user, role=user)
    call("enable")
    connection.close()
    os.execvp(command[0], command)


if __name__ == "__main__":
    main()
