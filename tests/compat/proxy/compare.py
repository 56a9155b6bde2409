"""Compares Graven's proxies with etcd's: flags, log lines, pages, the member list, and etcdctl through a namespace.

usage: compare.py ETCD GRAVEN ETCDCTL MEMBER0 MEMBER1

The two members must be freshly started. etcd's proxy gets the first, and Graven's the second.
"""

import json
import re
import subprocess
import sys
import urllib.error
import urllib.request
from contextlib import ExitStack, contextmanager

from graven_harness.processes import TIMEOUT, ProcessGroup, free_ports, wait_until

OWN_FLAGS = {"gateway": {"discovery-srv-resolver"}, "grpc-proxy": {"discovery-srv-resolver", "cache-max-age"}}
OWN_DEFAULTS = {"grpc-proxy": {"dial-keepalive-time": ["10s"]}}
LOG_LINES = {
    "gateway": ["ready to proxy client requests"],
    "grpc-proxy": ["listening for gRPC proxy client requests", "started gRPC proxy"],
}
TXN = 'value("b") = "2"\n\nput c 3\nget "" --prefix\ndel a\n\nput c 4\n\n'
COMMANDS = [
    "put a 1",
    "put b 2",
    "put a one --prev-kv",
    "get a --consistency s",
    "put a uno",
    "get a --consistency s",
    "get a z --limit 1 --order DESCEND",
    "get b --from-key",
    "txn",
    "get a --consistency s",
    "put d 4 --lease 7",
    "del c --from-key --prev-kv",
    "lease timetolive 7 --keys",
    "lease keep-alive --once 7",
    "lock name echo locked",
    "compaction 3",
    "get a --rev 2",
    "watch a --rev 2",
    "alarm list",
    "user list",
]

differences = []
checks = 0


def compare(what, of_etcd, of_graven):
    global checks
    checks += 1
    if of_etcd != of_graven:
        differences.append(f"DIFFERENCE in {what}:\n  etcd:   {of_etcd!r}\n  Graven: {of_graven!r}")


def flags(program, kind):
    """The default of each flag in the help."""
    text = subprocess.run([program, kind, "start", "--help"], capture_output=True, text=True, check=True).stdout
    lines = re.findall(r"^ +(?:-h, )?--([a-z-]+)(.*)$", text, re.MULTILINE)
    return {name: re.findall(r"\(default ([^ ]+)\)$", rest) for name, rest in lines}


@contextmanager
def proxy(program, kind, member, *extra):
    """Yields the address of a running proxy, after it has logged etcd's lines."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    own = [f"--advertise-client-url={address}"] if kind == "grpc-proxy" else []
    command = [program, kind, "start", f"--listen-addr={address}", f"--endpoints={member}", *own, *extra]
    with ProcessGroup() as group:
        group.wait_for_log(group.start(f"{program} {kind}", command), *(f'"msg":"{line}"' for line in LOG_LINES[kind]))
        yield address


def ctl(endpoint, line):
    command = [etcdctl, f"--endpoints={endpoint}", "--dial-timeout=2m", "--command-timeout=2m", *line.split()]
    done = subprocess.run(command, input=TXN, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    errors = [line for line in done.stderr.splitlines() if not line.startswith("{")]
    return done.returncode, re.sub(r"remaining\(\d+s\)", "remaining", done.stdout), errors


def page(address, path, body=None):
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        response = direct.open(f"http://{address}{path}", body, TIMEOUT)
    except urllib.error.HTTPError as error:
        response = error
    return response.status, response.read().decode()


def metric_types(address, path, prefix):
    return sorted(re.findall(rf"^# TYPE ({prefix}.*)$", page(address, path)[1], re.MULTILINE))


def compare_pages(addresses):
    for path in ["/health", "/proxy/health"]:
        healthy = (200, '{"health":"true","reason":""}')
        for address in addresses:
            wait_until(f"{address}{path} is {healthy}", lambda a=address, p=path, h=healthy: page(a, p) == h)
        compare(f"POST {path}", *(page(address, path, b"") for address in addresses))
    compare("/version", *(page(address, "/version") for address in addresses))
    for path, prefix in [("/metrics", "etcd_server_has_leader"), ("/proxy/metrics", "etcd_grpc_proxy_")]:
        compare(path, *(metric_types(address, path, prefix) for address in addresses))


def compare_namespaces(programs, members):
    with ExitStack() as stack:
        pairs = zip(programs, members, strict=True)
        addresses = [stack.enter_context(proxy(p, "grpc-proxy", m, "--namespace=n/")) for p, m in pairs]
        for member in members:
            page(member, "/v3/lease/grant", b'{"ID": 7, "TTL": 600}')
            ctl(member, "put n0 outside --lease 7")
        for line in COMMANDS:
            compare(line, *(ctl(address, line) for address in addresses))
        compare("the stored keys", *(ctl(member, "get a --from-key") for member in members))
        compare("member list", *(ctl(address, "member list")[1].replace(address, "PROXY") for address in addresses))
        compare_pages(addresses)


def compare_registrations(programs, member):
    """Both register at one member, and each must list the other."""
    resolver = ["--resolver-prefix=proxies", "--resolver-ttl=600"]
    with ExitStack() as stack:
        addresses = [stack.enter_context(proxy(program, "grpc-proxy", member, *resolver)) for program in programs]
        for address in addresses:
            wait_until("both proxies are listed", lambda a=address: ctl(a, "member list")[1].count("\n") == 2)
        compare("the registered proxies", *(sorted(ctl(a, "member list")[1].splitlines()) for a in addresses))
        values = (ctl(member, f"get proxies/{a} --print-value-only")[1].replace(a, "PROXY") for a in addresses)
        compare("a registration", *map(json.loads, values))


etcd, graven, etcdctl, *members = sys.argv[1:]
for kind, own in OWN_FLAGS.items():
    ours = {name: default for name, default in flags(graven, kind).items() if name not in own}
    compare(f"the flags of {kind}", flags(etcd, kind) | OWN_DEFAULTS.get(kind, {}), ours)
compare_namespaces([etcd, graven], members)
compare_registrations([etcd, graven], members[0])
with proxy(etcd, "gateway", members[0]) as theirs, proxy(graven, "gateway", members[0]) as ours:
    compare("a read through the gateway", ctl(theirs, "get n0"), ctl(ours, "get n0"))
print("\n".join([*differences, f"proxies: {checks} comparisons, {len(differences)} differences"]))
sys.exit(bool(differences))
