"""What `gravenctl console` serves and rejects, for members without `--console`.

usage: tests/release/pages/console_command.py GRAVEN
"""

import json
import re
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPResponse

from console_access import RANGE, make_certificates, send, tls_flags
from console_tab import LocalConsole, local_console, prefix_range, put
from graven_harness.arguments import GRAVENCTL, cluster
from graven_harness.member import TIMEOUTS, Member, b64
from graven_harness.paths import REPOSITORY
from graven_harness.processes import TIMEOUT, run, temp_dir

CALLS = re.findall(r'\("([\w-]+)", "/v3/', (REPOSITORY / "server/features/src/console/site.rs").read_text())
READS = set(CALLS) - {"login"}
BODIES = {"range": RANGE, "history": RANGE, "search": {"text": b64("text")}}


def call(console: LocalConsole, name: str, body: object, **headers: str) -> HTTPResponse:
    return send(console, "POST", f"{console.path}api/{name}", body, **headers)


def failure(*flags: str) -> str:
    done = subprocess.run([GRAVENCTL, "console", *TIMEOUTS, *flags], capture_output=True, text=True, timeout=TIMEOUT)
    assert done.returncode != 0 and "http://127.0.0.1" not in done.stdout, done
    return done.stderr


@contextmanager
def member_and_console() -> Iterator[tuple[Member, LocalConsole]]:
    with cluster(1) as [member], local_console(f"--endpoints={member.endpoint}") as console:
        yield member, console


def test_every_call_works_with_a_client_certificate_and_without_the_gateway() -> None:
    with temp_dir() as files:
        make_certificates(files, ["root"])
        flags = ["--enable-grpc-gateway=false", "--listen-client-urls=https://{endpoint}"]
        with cluster(1, *tls_flags(files), *flags) as [member]:
            tls = [f"--cacert={files}/ca.pem", f"--cert={files}/root.pem", f"--key={files}/root.key"]
            tls.append(f"--endpoints=https://{member.endpoint}")
            run(GRAVENCTL, *tls, *TIMEOUTS, "put", "/a/1", "text")
            with local_console(*tls) as console:
                assert "range" in READS
                for name in READS:
                    response = call(console, name, BODIES.get(name, {}))
                    assert response.status == 200, (name, response.text)
                assert json.loads(call(console, "range", RANGE).text)["kvs"][0]["value"] == b64("text")


def test_token_host_and_origin() -> None:
    with member_and_console() as (member, console), local_console(f"--endpoints={member.endpoint}") as other:
        for path, headers, status in [
            (console.path, {}, 200),
            (console.path, {"Host": "localhost:1", "Origin": "http://localhost:1"}, 200),
            ("/", {}, 403),
            ("/console/", {}, 403),
            (other.path, {}, 403),
            (console.path[:32] + "/console/", {}, 403),
            (console.path, {"Host": "rebound.example", "Origin": "http://rebound.example"}, 421),
            (console.path, {"Host": "192.0.2.1"}, 421),
            (console.path, {"Origin": f"http://{other.endpoint}"}, 403),
            (console.path, {"Origin": "null"}, 403),
        ]:
            for request in [("GET", path), ("POST", f"{path}api/explain")]:
                response = send(console, *request, **headers)
                assert response.status == status, (request, headers, response.text)
                assert "default-src 'none'" in response.getheader("Content-Security-Policy")
                assert response.getheader("Referrer-Policy") == "same-origin"
        port = int(console.endpoint.split(":")[1])
        # This would fail if the console listened on all addresses.
        with socket.socket() as beside:
            beside.bind(("127.0.0.2", port))
        assert "cannot listen on 127.0.0.1" in failure(f"--endpoints={member.endpoint}", f"--port={port}")
        assert "--port must be" in failure(f"--endpoints={member.endpoint}", "--port=65536")


def test_it_only_reads() -> None:
    paths = re.findall(r'\("/v3/(.*?)", Method', (REPOSITORY / "server/src/gateway/routes.rs").read_text())
    for proto in (REPOSITORY / "server/base/proto").glob("*.proto"):
        paths += [f"graven/{proto.stem}/{name.lower()}" for name in re.findall(r"rpc (\w+)\(", proto.read_text())]
    assert "kv/put" in paths and "graven/about/version" in paths
    with member_and_console() as (member, console):
        for path in [*paths, "login"]:
            for name in {path, f"../../v3/{path}", path.rsplit("/")[-1]} - READS:
                assert call(console, name, None).status == 404, name
            assert send(console, "POST", console.path.replace("console/", f"v3/{path}")).status == 404
        assert member.revision() == 1
        for name, body in [("range", []), ("range", {"key": "?"}), ("search", {})]:
            assert call(console, name, body).status == 400, body


def test_it_has_the_rights_of_the_command() -> None:
    with member_and_console() as (member, anonymous):
        put(member, {"/a/1": "text"})
        for name in ("root", "alice"):
            member.request("auth/user/add", name=name, password="secret")
            member.request("auth/role/add", name=name)
            member.request("auth/user/grant", user=name, role=name)
        member.request("auth/role/grant", name="alice", perm={"permType": "READ", **prefix_range("/a/")})
        member.request("auth/enable")
        member.log_in()
        assert "rejects the credentials" in call(anonymous, "range", RANGE).text
        assert "user name is empty" in failure(f"--endpoints={member.endpoint}")
        with local_console(f"--endpoints={member.endpoint}", "--user=alice:secret") as console:
            assert "permission denied" in call(console, "range", {"key": b64("/b")}, **member.headers).text
            # This revokes the token, so the command must log in again.
            member.request("auth/user/changepw", name="alice", password="secret")
            assert call(console, "range", RANGE).status == 200


if __name__ == "__main__":
    for test in [test for name, test in globals().items() if name.startswith("test_")]:
        test()
        print(test.__name__)
