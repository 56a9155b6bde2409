"""Who may call what below /console/, with requests that a browser would not let the page send.

usage: tests/release/pages/console_access.py GRAVEN
"""

import base64
import http.client
import json
import re
import ssl

from console_tab import prefix_range, put
from graven_harness.arguments import cluster
from graven_harness.certificates import KEY, openssl
from graven_harness.member import b64
from graven_harness.paths import REPOSITORY
from graven_harness.processes import TIMEOUT, temp_dir

RANGE = {"key": b64("/a/1")}


def send(member, method, path, body=None, tls=None, **headers):
    """Returns the response, with its body in `text`."""
    if tls:
        connection = http.client.HTTPSConnection(member.endpoint, timeout=TIMEOUT, context=tls)
    else:
        connection = http.client.HTTPConnection(member.endpoint, timeout=TIMEOUT)
    connection.request(method, path, body if body is None else json.dumps(body), headers)
    response = connection.getresponse()
    response.text = response.read().decode()
    connection.close()
    return response


def call(member, name, body, **options):
    return send(member, "POST", f"/console/api/{name}", body, **options)


def test_it_is_off_by_default():
    with cluster(1) as [member]:
        assert send(member, "GET", "/console/").status == call(member, "range", RANGE).status == 404


def test_hosts_origins_and_headers():
    flags = ["--console", "--enable-grpc-gateway=false", "--cors=https://listed.example:1"]
    with cluster(1, *flags, "--advertise-client-urls=http://own.example:1") as [member]:
        requests = [("GET", "/console/"), ("GET", "/console/main.js"), ("POST", "/console/api/range", RANGE)]
        for headers, status in [
            ({}, 200),
            ({"Host": "own.example:2", "Origin": "http://own.example:2"}, 200),
            ({"Host": "rebound.example", "Origin": "http://rebound.example"}, 421),
            ({"Origin": "https://listed.example:1"}, 403),
            ({"Origin": "null"}, 403),
        ]:
            for request in requests:
                response = send(member, *request, **headers)
                assert response.status == status, (request, headers, response.text)
                policy = response.getheader("Content-Security-Policy")
                assert "default-src 'none'" in policy and "frame-ancestors 'none'" in policy and "unsafe" not in policy
                assert response.getheader("X-Content-Type-Options") == "nosniff" and response.getheader("Content-Type")
                assert response.getheader("Access-Control-Allow-Origin") is None
        assert send(member, "GET", "/console").getheader("Location") == "console/"
        for path in ["/console/../Cargo.toml", "/console/lib", "/console/lib/messages.d.ts", "/consoles"]:
            assert send(member, "GET", path).status == 404, path
        assert send(member, "GET", "/console/api/range").status == send(member, "PUT", "/console/").status == 405
    with cluster(1, "--console", "--host-whitelist=listed.example") as [member]:
        for host, status in [("listed.example", 200), ("localhost", 421)]:
            assert send(member, "GET", "/console/", Host=host).status == status
            assert call(member, "range", RANGE, Host=host).status == status


def test_it_only_reads_and_has_limits():
    paths = re.findall(r'\("/v3/(.*?)", Method', (REPOSITORY / "server/src/gateway/routes.rs").read_text())
    assert "kv/put" in paths
    with cluster(1, "--console") as [member]:
        for path in paths:
            for name in {path, f"../../v3/{path}", f"/v3/{path}", path.rsplit("/")[-1]} - {"range"}:
                assert call(member, name, RANGE).status == 404, name
        assert member.revision() == 1
        text = {"text": b64("x")}
        for name, body, message in [
            ("search", {}, "text must have 1 to 1024 bytes"),
            ("search", {"text": b64("x" * 1025)}, "text must have 1 to 1024 bytes"),
            ("search", {**text, "scope": 7}, "scope is unknown"),
            ("search", {**text, "limit": 1001}, "limit must be at most 1000"),
            ("changes", {"budget_ms": 2001}, "budget_ms must be at most 2000"),
            ("changes", {"after_revision": -1}, "after_revision must not be negative"),
            ("deletions", {"limit": 1001}, "limit must be at most 1000"),
            ("history", {}, "key is not provided"),
            ("history", {**RANGE, "before_revision": -(2**63)}, "before_revision must not be negative"),
        ]:
            response = call(member, name, body)
            assert response.status == 400 and message in response.text, (body, response.text)
        for name in ("history", "changes"):
            assert call(member, name, {**RANGE, "before_revision": str(2**63 - 1)}).status == 200


def make_certificates(directory, names):
    leaf = "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName=IP:127.0.0.1".split()
    for name in ["ca", *names]:
        files = ["-keyout", f"{name}.key", "-out", f"{name}.pem", "-subj", f"/CN={name}"]
        usage = ["-addext", "keyUsage=keyCertSign"] if name == "ca" else leaf
        openssl(directory, "req", "-x509", *KEY, *files, *usage)


def tls_flags(files):
    return [f"--cert-file={files}/root.pem", f"--key-file={files}/root.key", f"--trusted-ca-file={files}/ca.pem",
            "--client-cert-auth"]


def test_each_call_has_the_rights_of_the_visitor():
    with temp_dir() as files:
        # The member's own certificate is root's, and must not be lent to visitors.
        make_certificates(files, ["root", "alice"])
        alice = ssl.create_default_context(cafile=files / "ca.pem")
        alice.load_cert_chain(files / "alice.pem", files / "alice.key")
        both_schemes = "--listen-client-urls=http://{endpoint},https://{endpoint}"
        with cluster(1, "--console", *tls_flags(files), both_schemes) as [member]:
            check_rights(member, alice)


def check_rights(member, alice):
    put(member, {key: "text" for key in ["/a/1", "/a/2", "/b/1", "/b/2", "/c/1"]})
    put(member, {"/c/2": "text"})
    for name in ("root", "alice"):
        member.request("auth/user/add", name=name, password="secret")
        member.request("auth/role/add", name=name)
        member.request("auth/user/grant", user=name, role=name)
    one_key = {"key": b64("/b/2")}
    for kind, keys in [("READ", prefix_range("/a/")), ("READ", one_key), ("WRITE", prefix_range("/c/"))]:
        member.request("auth/role/grant", name="alice", perm={"permType": kind, **keys})
    member.request("auth/enable")
    tokens = {}
    for name in ("root", "alice"):
        tokens[name] = json.loads(call(member, "login", {"name": name, "password": "secret"}).text)["token"]

    bodies = {"range": RANGE, "history": RANGE, "decode": {}, "search": {"text": b64("text")}}
    others = ["changes", "deletions", "record", "explain", "space", "traffic", "slow-requests",
              "revision-times"]
    for name in [*bodies, *others, "clients"]:
        for credentials, rejection in [
            ({}, "user name is empty"),
            ({"Cookie": f"token={tokens['root']}"}, "user name is empty"),
            ({"Authorization": "expired.1"}, "invalid auth token"),
            ({"Authorization": tokens["alice"]}, "permission denied" if name == "clients" else None),
            ({"tls": alice}, "permission denied" if name == "clients" else None),
            ({"tls": alice, "Origin": "https://elsewhere.example"}, "other sites"),
            ({"Authorization": tokens["root"]}, None),
        ]:
            response = call(member, name, bodies.get(name, {}), **credentials)
            is_expected = rejection in response.text if rejection else response.status == 200
            assert is_expected, (name, credentials, response.text)

    for credentials in [{"Authorization": tokens["alice"]}, {"tls": alice}]:
        found = json.loads(call(member, "search", {**bodies["search"], "limit": 2}, **credentials).text)
        assert (base64.b64decode(found["next"]), found["searched_keys"], found["remaining_keys"]) == (b"/b/2", "2", "1")
        found = json.loads(call(member, "search", {**bodies["search"], "start": b64("/b/")}, **credentials).text)
        assert [match["key"] for match in found["matches"]] == [b64("/b/2")]
        found = json.loads(call(member, "changes", {}, **credentials).text)
        assert [change["puts"] for change in found["changes"]] == ["3"]
        for name in ("range", "history"):
            assert "permission denied" in call(member, name, {"key": b64("/c/1")}, **credentials).text


if __name__ == "__main__":
    for test in [test for name, test in globals().items() if name.startswith("test_")]:
        test()
        print(test.__name__)
