"""Uses the console of a three-member cluster in a browser.

usage: tests/release/pages/console.py GRAVEN

GRAVEN_TESTS   run only the tests whose names contain this
"""

import json
import os
import signal
import subprocess
import time
from pathlib import Path
from urllib.parse import quote

from console_tab import Tab, local_console, prefix_range, put
from graven_harness import size
from graven_harness.arguments import GRAVENCTL, cluster
from graven_harness.browser import TIMEOUT_SECONDS, Browser
from graven_harness.member import TIMEOUTS, Member, b64
from graven_harness.processes import run, wait_until
from kubernetes_data import field, protobuf_object
from look import CHECK_SCRIPT, VIEWPORTS

POD = "/registry/pods/shop/web-1"
SECRET = "/registry/secrets/shop/db"
MARKUP = "<img src=x onerror=alert(1)><script>alert(2)<&sol;script>"
SEED = size.seed(1)
# Every request counts as slow. Elections are rare on a busy machine.
FLAGS = ["--warning-apply-duration=1us", "--warning-unary-request-duration=1us", "--election-timeout=6000"]


def key_route(key, more=""):
    return f"#/keys?key={quote(key)}{more}"


def records_times(member):
    [bounds] = member.request("graven/usage/revisiontimes", times_ms=[time.time_ns() // 10**6])["revisions"]
    return "at_least" in bounds


def fill(member):
    wait_until("the member records the times of revisions", lambda: records_times(member))
    for release in ("one", "two"):
        put(member, {POD: protobuf_object("Pod", "shop", "web-1", {"app": "web", "release": release})})
    put(member, {SECRET: "password=hunter2"})
    put(member, {SECRET: "password=hunter3"})
    put(member, {f"/registry/events/shop/event-{number:03}": f"Needle {number} " * 20 for number in range(250)})
    put(member, {"/config/limits": '{"max":12345678901234567890,"tags":["a"],"none":{}}', "/config/raw": b"\x00\xffA"})


def select_oldest_version(tab):
    """Until the page is drawn again, its other links lack the revision."""
    tab.click("#history tr:last-child a")
    tab.wait("$('#history tr:last-child a[aria-current]')")


def search_two_pages(tab, route):
    """Returns the text of the first page. Repeats the search if the member's time budget has cut a response short."""
    def searches():
        return sum(request["url"].endswith("/search") for request in tab.requests())

    deadline = time.monotonic() + TIMEOUT_SECONDS
    while True:
        before = searches()
        tab.go(route)
        first = tab.wait("$('#more') && text('#results')")
        tab.click("#more")
        tab.wait("$('#more')")
        if searches() - before == 2:
            return first
        assert time.monotonic() < deadline, f"two pages took {searches() - before} requests"
        tab.go("#/keys")


def go_back_to_change(tab, text):
    """Follows the link to earlier changes if the member's time budget has ended the list before this text."""
    earlier = "[...document.querySelectorAll('#changes a.button')].find(link => link.textContent == 'Earlier')?.hash"
    while (route := tab.wait(f"text('#changes').includes({json.dumps(text)}) || {earlier}")) is not True:
        tab.go(route)


def test_the_cluster_and_its_usage_are_shown(tab, members):
    tab.wait("texts('#members tbody tr').length == 3 && texts('#members .badge.accent').join() == 'leader'")
    tab.wait_for_text("#members", "<s>graven-0", "<s>graven-2", "this member", "of 2.15 GB", "3 of 3 members responding")
    tab.wait("/kB/.test(text('#size .figure')) && !/iB/.test(text('main'))")
    tab.wait_for_text("#heat-map", "/registry/")
    tab.wait_for_text("#space-map", "254 keys, mostly below /registry/events/")
    tab.go("#/usage")
    tab.wait("texts('#space-table .key').slice(1, 4).join() == '/registry/,/registry/events/,/registry/events/shop/'")
    tab.click("#space-map .label", "shop/")
    tab.wait_for_text("#space-table", "/registry/events/shop/ single keys", "250")
    assert tab.route() == "#/usage?prefix=/registry/events/shop/"
    tab.wait_for_text("#clients", "127.0.0.1")
    tab.wait_for_text("#slow-requests", "Txn")


def test_the_record_of_every_member_is_shown_over_each_period(tab, members):
    for member in members:
        put(member, {"/recorded": ""})
    lines = "[...document.querySelectorAll('#write-latency .line')].filter(line => line.getAttribute('d'))"
    tab.wait(f"{lines}.length == 3 && texts('#writes .values span').length == 3 && $('#missing[hidden]')")
    tab.wait("texts('#errors .mark.start').length == 3 && $('#errors .mark.election')")
    tab.wait_for_text("#events", "<s>graven-2", "start", "election")
    tab.wait_for_text("#zone", "times in UTC")
    colors = "[...document.querySelectorAll('{} [class*=color-].legend')].map(one => one.textContent + one.className).sort().join()"
    tab.wait(f"{colors.format('#members')} == {colors.format('#record')}")
    for period in ("1 h", "6 h", "24 h", "48 h"):
        tab.click("#record .choice a", period)
        tab.wait(f"text('#events').includes('last {period}') && !$('#record[aria-busy]') && {lines}.length == 3")
        assert 2 <= len(tab.texts("#writes .times span")) <= 5, period
    assert tab.route() == "#/cluster?period=48h"


def test_a_shared_link_shows_the_same_range_and_has_no_token(tab, members):
    """An idle member records nothing, so this writes until round trips are recorded."""
    def has_round_trips():
        put(members[0], {"/recorded": ""})
        return tab.has('#round-trips .line[d^="M"]')

    wait_until("the chart has a round trip", has_round_trips)
    with local_console(f"--endpoints={members[0].endpoint}") as console:
        tab.visit(console, "")
        route = tab.wait("text('#share code')")
        assert route.startswith("#/cluster?from=") and "&to=" in route, route
        tab.visit(members[1], route)
    tab.wait("""$('#zoom') && $('#round-trips .line[d^="M"]')""")
    tab.wait_for_text("#share code", tab.url + route.partition("&")[0])


def test_downtime_is_a_gap_and_idle_time_is_not(tab, _):
    member = {"start_ms": "0", "step_ms": "5000", "now_ms": "29000", "recorded_ms": ["0", "5000", "0", "0", "5000", "4000"],
              "series": [{"name": "errors", "values": ["0", "10", "0", "0", "0", "4"]}] * 2}
    script = "[pointsOf(member, 'errors', 'rate').map(point => point.value ?? null), downtimeOf(member)]"
    found = tab.browser.evaluate(
        f"import('./lib/record.js').then(({{pointsOf, downtimeOf}}, member = {json.dumps(member)}) => {script})"
    )
    assert found == [[None, 4, None, None, 0, 2], [{"from": 10000, "to": 20000}]], found


def test_limits_are_shown(tab, members):
    target = {"name": prefix_range("/<s>limited/")["key"], "scope": "EACH_CHILD"}
    put(members[0], {"/<s>limited/<s>a/1": "v"})
    members[0].request("graven/limits/set", target=target, bounds=[{"measure": "KEYS", "max": 4321}])
    tab.go("#/usage")
    tab.wait_for_text("#limits", 'each child of "/<s>limited/"', "4,321", "/<s>limited/<s>a/")
    limit = {"target": target, "bounds": [{"max": 99}]}
    members[0].request("graven/limits/setexpiring", limit=limit, seconds=36000)
    tab.wait_for_text("#limits", "never", "in 10 h")
    members[0].request("graven/limits/remove", target=target)
    members[0].request("kv/deleterange", **prefix_range("/<s>limited/"))


def test_a_value_is_shown_in_its_forms_with_its_history(tab, _):
    tab.go(key_route(POD))
    tab.wait_for_text(".facts", "Pod v1", "shop", "web-1")
    tab.wait_for_text("#lines", "release: two")
    tab.click("#value a", "Differences")
    tab.wait("text('del').trim() == 'release: one' && text('ins').trim() == 'release: two'")
    select_oldest_version(tab)
    tab.click("#value a", "Value")
    tab.wait_for_text("#lines", "release: one")
    tab.wait("/\\d\\d:\\d\\d:\\d\\d/.test(text('#history'))")
    tab.go(key_route("/config/limits"))
    tab.wait_for_text("#lines", "max")
    expected = ["{", '  "max": 12345678901234567890,', '  "tags": [', '    "a"', "  ],", '  "none": {}', "}"]
    assert tab.texts("#lines > div") == expected
    tab.go(key_route("/config/raw"))
    tab.wait("/^00000000  00 ff 41 +\\.\\.A$/.test(text('#lines'))")
    tab.click("#value a", "Text")
    tab.wait_for_text("#lines", "\\x00\\xffA")


def test_a_pod_of_the_api_server_is_decoded(tab, members):
    """pod.pb is what kube-apiserver stored for a pod."""
    put(members[0], {"/real/pod": (Path(__file__).parent / "pod.pb").read_bytes()})
    tab.go(key_route("/real/pod"))
    tab.wait_for_text(".facts", "Pod v1", "default", "web")
    tab.wait_for_text("#lines", "generation: 2", "app: web", "image: web:1.1", 'creationTimestamp: "20')
    tab.wait("text('#lines .gap').includes('# managedFields: ') && !text('#lines').includes('f:spec')")
    tab.click("#value a", "Full YAML")
    tab.wait_for_text("#lines", "f:spec")
    print("seed", SEED)
    script = (Path(__file__).parent / "random_values.js").read_text()
    assert tab.browser.evaluate(f"{script}; checkRandomValues({SEED}, '/real/pod')") == []
    members[0].request("kv/deleterange", **prefix_range("/real/"))


def test_undecodable_values_are_shown_as_bytes(tab, members):
    for key, value, reason in [("/bad/a", b"k8s\0\xff", "malformed"), ("/bad/b", b"k8s:enc:kms:v2:\xff", "encrypted")]:
        put(members[0], {key: value})
        tab.go(key_route(key))
        tab.wait_for_text(".facts", reason)
        tab.wait_for_text("#lines", value.hex(" "))
    members[0].request("kv/deleterange", **prefix_range("/bad/"))


def test_gravenctl_serves_the_page_and_scaling_is_one_line(tab, members):
    key = "/scaled/web"
    for replicas in (3, 7):
        metadata = field(1, "web") + field(17, field(1, "helm") + field(4, bytes([8, replicas])))
        deployment = field(1, metadata) + field(2, bytes([8, replicas]))
        put(members[0], {key: b"k8s\0" + field(1, field(1, "apps/v1") + field(2, "Deployment")) + field(2, deployment)})
    with local_console(f"--endpoints={members[0].endpoint}") as console:
        tab.visit(console, "")
        tab.wait("texts('#members tbody tr').length == 3")
        tab.go(key_route(key, "&show=differences"))
        tab.wait("text('del') == '  replicas: 3' && text('ins') == '  replicas: 7'")
        tab.visit(members[0], "")
    members[0].request("kv/deleterange", key=b64(key))


def test_the_keyboard_reaches_a_key_and_its_link_leads_there(tab, members):
    tab.press("2")
    tab.wait_for_text("#tree", "config/", "registry/")
    tab.press("k", "End", "ArrowRight")
    tab.wait_for_text("#tree", "pods/")
    tab.press("ArrowRight", "ArrowDown", "ArrowRight")
    tab.wait_for_text("#tree", "web-1")
    tab.press("ArrowDown", "ArrowDown", "Enter")
    tab.wait_for_text("#lines", "two")
    tab.press("ArrowLeft", "ArrowLeft")
    tab.wait("!text('#tree').includes('web-1') && document.activeElement.title == '/registry/pods/shop/'")
    select_oldest_version(tab)
    tab.click("#value a", "Hex")
    tab.wait_for_text("#lines", "6b 38 73 00", "one")
    route, lines = tab.route(), tab.texts("#lines")

    tab.press("t")
    tab.wait("getComputedStyle(document.documentElement).colorScheme == 'dark'")
    tab.press("t", "/")
    tab.type("needle 17 ")
    tab.press("Enter")
    tab.wait("texts('#results a[href*=event]').join() == '/registry/events/shop/event-017'")
    # A visitor of another member opens the link.
    tab.visit(members[1], route)
    tab.wait(f"text('#lines') == {json.dumps(lines[0])} && text('[aria-selected=true]') == 'web-1'")


def test_long_lists_come_in_pages(tab, members):
    tab.go("#/keys?prefix=/registry/events/shop/")
    for shown in (100, 200):
        tab.wait(f"texts('#tree [title*=event-]').length == {shown}")
        tab.click("#tree button")
    tab.wait("texts('#tree [title*=event-]').length == 250 && !$('#tree button')")
    added = [f"/registry/events/shop/event-{number}-new" for number in ("000", "150", "249")]
    put(members[0], dict.fromkeys(added, ""))
    tab.wait("texts('#tree [title*=event-]').length == 253 && texts('#tree [title$=-new]').length == 3")
    for key in added:
        members[0].request("kv/deleterange", key=b64(key))
    tab.go("#/keys?filter=/registry/events/shop/event-24")
    tab.wait("texts('#tree a').length == 10 && text('#tree a').startsWith('event-240')")
    assert "50 found in 50 of 250 keys" in search_two_pages(tab, "#/keys?prefix=/registry/events/&search=NEEDLE")
    tab.wait("texts('#results li').length == 100 && texts('#results mark')[0] == 'Needle'")


def test_a_repeated_search_has_new_results(tab, members):
    put(members[0], {"/again/1": "repeated"})
    tab.go("#/keys?prefix=/again/&search=repeated")
    tab.wait("texts('#results li').length == 1")
    put(members[0], {"/again/2": "repeated"})
    tab.press("/", "Enter")
    tab.wait("texts('#results li').length == 2")
    members[0].request("kv/deleterange", **prefix_range("/again/"))


def test_changes_appear_live_with_their_undo_command(tab, members):
    tab.go("#/keys?prefix=/live/")
    tab.wait_for_text("#changes", "No changes")
    revision = put(members[1], {f"/live/app/{name}": name for name in "abc"})
    tab.wait_for_text("#changes", "3 puts")
    members[1].request("kv/deleterange", **prefix_range("/live/"))
    tab.wait_for_text("#changes", "3 puts", "3 deletions")
    commands = [f"gravenctl undo {prefix} --to-revision {revision}" for prefix in ("/live/app/", "/live/")]
    assert tab.texts("#undo code") == commands
    tab.go(key_route("/live/app/b"))
    tab.wait("text('del') == 'b' && text('#history').includes('deleted')")
    assert tab.texts("#undo code") == [f"gravenctl undo /live/app/b --exact --to-revision {revision}"]
    run(GRAVENCTL, f"--endpoints={members[1].endpoint}", *TIMEOUTS, *commands[0].split()[1:], "--yes")
    tab.wait("text('#lines > div') == 'b' && texts('#history tbody tr').length == 3")


def test_a_deleted_object_has_a_command_that_restores_it_without_its_deletion_timestamp(tab, members):
    key = "/registry/persistentvolumeclaims/gone/data"
    metadata = {"name": "data", "namespace": "gone", "uid": "1", "finalizers": ["kubernetes.io/pvc-protection"]}
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata}
    created = put(members[0], {key: json.dumps(claim)})
    tab.go("#/keys?prefix=/registry/persistentvolumeclaims/")
    tab.wait_for_text("#undo code", f"gravenctl undo {key} --exact --to-revision {created - 1}")
    metadata["deletionTimestamp"] = "2026-01-31T14:05:00Z"
    began = put(members[0], {key: json.dumps(claim)})
    members[0].request("kv/deleterange", key=b64(key))
    tab.wait("text('#undo code') == 'gravenctl deleted'")

    start = f"gravenctl undo --deletion {began}-"
    tab.click("#changes a.revision")
    command = tab.wait(f"text('#undo code').startsWith('{start}') && text('#undo code')")
    for route in (key_route(key), key_route(key, f"&revision={began}")):
        tab.go(route)
        tab.wait(f"$('#history') && text('#undo code') == '{command}'")
    tab.go("#/cluster")
    tab.wait_for_text("#deletions li:first-child", "gone/persistentvolumeclaims/data", "1 key", command)

    namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "gone", "uid": "2"}}
    put(members[0], {"/registry/namespaces/gone": json.dumps(namespace)})
    run(GRAVENCTL, f"--endpoints={members[0].endpoint}", *TIMEOUTS, *command.split()[1:], "--yes")
    tab.go(key_route(key))
    tab.wait("text('#lines').includes('pvc-protection') && !text('#lines').includes('deletionTimestamp')")
    tab.go("#/cluster")
    tab.wait_for_text("#deletions li:first-child", "written again")


def test_a_shell_reads_the_undo_command_as_it_is_meant(tab, members):
    for key in [b"/q/it's $(a) `b` ; \\ * !c", "/q/\u00e4 \u202e".encode(), b"/q/\xff\nA'\\", b"--yes", b"/q/%41&x=#"]:
        revision = str(put(members[0], {key: "v"}) - 1)
        tab.go(key_route(key))
        tab.wait_for_text("#undo code", f"--to-revision {revision}")
        [command] = tab.texts("#undo code")
        script = f"gravenctl() {{ printf '%s\\0' \"$@\"; }}; {command}"
        words = subprocess.run(["bash", "-c", script], capture_output=True, check=True).stdout.split(b"\0")[:-1]
        target = [b"--exact", b"--to-revision", revision.encode()]
        assert words == ([b"undo", *target, b"--", key] if key == b"--yes" else [b"undo", key, *target]), command
        assert command.isprintable(), command


def test_markup_stays_text(tab, members):
    folder = f"/{MARKUP}/"
    value = json.dumps({"apiVersion": MARKUP, "kind": MARKUP, "metadata": {"name": MARKUP}, "more": "x" * 100_000})
    put(members[0], {folder + MARKUP: MARKUP})
    put(members[0], {folder + MARKUP: value})
    for route, places in [
        (key_route(folder + MARKUP), ["#tree", ".path", ".facts", "#lines", "#undo"]),
        (key_route(folder + MARKUP, "&show=differences"), ["del", "ins"]),
        (f"#/keys?prefix={quote(folder)}", ["#changes"]),
        (f"#/keys?search={quote(MARKUP)}", ["#results li a", "#results li p"]),
        ("#/usage", ["#space-map", "#space-table", "#slow-requests"]),
    ]:
        tab.go(route)
        for place in places:
            tab.wait_for_text(place, MARKUP)
        assert not tab.has("main img, body script"), route
    members[0].request("kv/deleterange", **prefix_range(folder))
    tab.go("#/cluster")
    tab.wait_for_text("#deletions", MARKUP)
    assert not tab.has("main img, body script")


def test_the_policy_stops_markup_and_inline_code(tab, _):
    """If the page had such a bug."""
    tab.wait_until_loaded()
    assert tab.errors() == []
    for fault, directive in [
        ("document.body.innerHTML = '<b>'", "require-trusted-types-for"),
        ("document.body.setAttribute('style', 'color: red')", "style-src-attr"),
        ("document.head.append(Object.assign(document.createElement('script'), {src: 'data:,'}))", "require-trusted"),
        ("fetch('data:,').catch(() => {})", "connect-src"),
    ]:
        report = "document.addEventListener('securitypolicyviolation', event => done(event.effectiveDirective))"
        assert directive in tab.browser.evaluate(f"new Promise(done => {{ {report}; try {{ {fault} }} catch {{}} }})")
    tab.browser.events.clear()


def test_secrets_are_hidden_until_asked_for(tab, _):
    for route, place, text in [
        (key_route(SECRET), "#value", "This is a secret"),
        (key_route(SECRET, "&show=differences&as=hex"), "#value", "This is a secret"),
        ("#/keys?prefix=/registry/secrets/", "#changes", "shop/db"),
        ("#/keys?search=db", "#results", SECRET),
        ("#/keys?search=password", "#results", "Nothing matches"),
    ]:
        tab.go(route)
        if place == "#changes":
            go_back_to_change(tab, text)
        tab.wait_for_text(place, text)
        tab.wait_until_loaded()
        assert "hunter" not in tab.browser.evaluate("document.body.outerHTML"), route
    assert not [request for request in tab.requests() if request["url"].endswith("/range")]
    tab.click("#reveal")
    tab.wait_for_text("#results", "password=hunter3")
    tab.go(key_route(SECRET, "&show=differences"))
    tab.click("#reveal")
    tab.wait("text('del') == 'password=hunter2' && text('ins') == 'password=hunter3'")
    tab.go(key_route(POD))
    tab.go(key_route(SECRET))
    tab.wait_for_text("#value", "This is a secret")


def test_every_view_renders_well(tab, _):
    problems = []
    for route in ["#/cluster", "#/usage", "#/keys?prefix=/registry/", key_route(POD), "#/keys?search=needle"]:
        tab.go(route)
        tab.wait_until_loaded()
        for name, width, scheme in VIEWPORTS:
            tab.browser.emulate(width, scheme)
            found = tab.browser.evaluate(CHECK_SCRIPT.replace("WIDTH", str(width)))
            problems += [(route, name, what) for what in found if route == "#/cluster" or what != "shows no picture"]
    assert problems == [], problems


def test_history_ends_at_a_compaction(tab, members):
    member = members[0]
    first, second = (put(member, {"/old": value}) for value in ("first", "second"))
    compacted = put(member, {"/other": ""})
    member.request("kv/compaction", revision=compacted)
    tab.go(key_route("/old"))
    tab.wait("text('#lines') == 'second' && texts('#history tbody tr').length == 1 && !$('#undo')")
    tab.click("#value a", "Differences")
    tab.wait_for_text("#value", "The version before this one is compacted")
    tab.go(key_route("/old", f"&revision={first}"))
    tab.wait_for_text("#value", "the revision is compacted")
    put(member, {"/old": "third"})
    tab.wait("texts('#history tbody tr').length == 2")
    tab.click("#history a", str(second))
    tab.wait(f"text('#lines') == 'second' && text('#undo code').endsWith('--to-revision {compacted}')")


def test_both_sizes_of_a_compressed_database_are_shown(tab, members):
    member = members[0]
    for number in range(8):
        put(member, {f"/compressed/{number}": "status: ready; " * 35_000})
    member.request("maintenance/defragment")
    tab.wait("/4\\.\\d+ MB of 2\\.15 GB ?compressed to [\\d.]+ kB/.test(text('#members'))")
    assert tab.wait("$('#members .scroll').scrollWidth <= $('#members .scroll').clientWidth"), "the table is clipped"
    member.request("kv/deleterange", **prefix_range("/compressed/"))


def test_a_visitor_sees_what_its_user_may_read(tab, members):
    member = members[0]
    for name in ("root", MARKUP):
        member.request("auth/user/add", name=name, password="secret")
        member.request("auth/role/add", name=name)
        member.request("auth/user/grant", user=name, role=name)
    member.request("auth/role/grant", name=MARKUP, perm={"permType": "READ", **prefix_range("/registry/pods/")})
    member.request("auth/enable")
    member.log_in()

    def log_in(name, password):
        tab.wait("$('#login')")
        tab.browser.evaluate("document.forms.login.reset(); document.getElementById('user').focus()")
        tab.type(name)
        tab.press("Tab")
        tab.type(password)
        tab.press("Enter")

    tab.go("#/keys?prefix=/registry/&search=shop")
    log_in(MARKUP, "wrong")
    tab.wait_for_text("#login", "authentication failed")
    log_in(MARKUP, "secret")
    tab.wait_for_text("#results", "1 found in 1 of 1 key", POD)
    tab.wait_for_text("#tree", "pods/")
    tab.wait_for_text("#log-out", MARKUP)
    assert "events/" not in tab.texts("#tree")[0]
    for route, place in [(key_route("/config/limits"), "#value"), ("#/usage", "#clients")]:
        tab.go(route)
        tab.wait_for_text(place, "no permission", "Log in as another user")
    tab.browser.evaluate("setTimeout(() => document.getElementById('log-out').click())")
    tab.browser.wait_for("Page.loadEventFired")
    log_in("root", "secret")
    tab.wait_for_text("#clients", "root at 127.0.0.1")
    tokens = {request["headers"].get("Authorization") for request in tab.requests()} - {None}
    assert len(tokens) == 2 and tab.browser.evaluate("document.cookie") == ""
    assert not [url for url in [tab.route(), *(r["url"] for r in tab.requests())] if any(t in url for t in tokens)]
    # This revokes the token.
    member.request("auth/user/changepw", name="root", password="secret")
    tab.wait("$('#login') && !$('#clients')")
    member.headers = {}
    member.log_in()
    member.request("auth/disable")
    member.headers = {}
    assert [error for error in tab.errors() if "Failed to load resource" not in error] == []
    tab.browser.events.clear()


def test_gravenctl_offers_no_login(tab, _):
    with cluster(1, *FLAGS) as [member]:
        for name in ("root", "alice"):
            member.request("auth/user/add", name=name, password="secret")
        member.request("auth/user/grant", user="root", role="root")
        member.request("auth/enable")
        with local_console(f"--endpoints={member.endpoint}", "--user=alice:secret") as console:
            tab.visit(console, "#/usage")
            tab.wait_for_text("#clients", "no permission", "Restart gravenctl console with another --user")
            assert not tab.has("#clients .empty button")
            tab.leave()


def test_the_data_of_a_dead_member_is_dimmed_and_has_its_age(tab, _):
    dimmed = "['#members .scroll', '#findings'].every(part => getComputedStyle($(part)).opacity < 1)"
    with cluster(1, "--console", *FLAGS) as [member]:
        tab.visit(member, "")
        tab.wait(f"text('#members').includes('1 of 1 member responding') && !{dimmed}")
        member.stop(signal.SIGKILL)
        tab.wait(f"text('#status') == 'No response' && {dimmed} && !text('#members').includes('responding')")
        tab.wait("/does not respond. What follows is \\d+ (s|min) old/.test(text('#members .error'))")
        tab.leave()


def test_the_lag_of_a_replica_is_shown(tab, members):
    with cluster(1, "--console", *FLAGS, stem="near") as [voter]:
        replica = Member(voter.program, voter.data_dir.with_name("far"), name="far", group=voter.group)
        voter.request("cluster/member/add", peerURLs=[replica.peer_url], isLearner=True)
        replica.start("--replica", "--initial-cluster-state=existing", *FLAGS, cluster=[voter, replica])
        replica.wait_until_ready()
        tab.visit(voter, "")
        tab.wait_for_text("#members", "replica", "up to", "s old")
        tab.wait_for_text("#findings", "--max-learners")
        tab.visit(members[0], "")


def test_the_states_of_a_witness_are_shown(tab, members):
    """Two more members use the cluster as their hub."""
    with cluster(2, "--console", *FLAGS, stem="site") as pair:
        run(GRAVENCTL, f"--endpoints={pair[0].endpoint}", *TIMEOUTS, "witness", "add", f"{members[0].url}/witness")
        leader, follower = sorted(pair, key=lambda member: -member.metric("etcd_server_is_leader"))
        tab.visit(leader, "")
        tab.wait_for_text("#members", "2 of 2 members responding", "with a witness")
        tab.wait("texts('#members .badge.accent').join() == 'leader'")
        follower.stop(signal.SIGKILL)
        tab.wait_for_text("#members .badge.warning", "leader, one copy")
        tab.wait_for_text("#findings", "its writes have one copy")
        tab.visit(members[0], "")
        leader.stop(signal.SIGKILL)
        follower.start("--console", *FLAGS, cluster=pair)
        follower.group.wait_for_log(follower.process, "refuses to lead")
        tab.visit(follower, "")
        tab.wait_for_text("#members .badge.critical", "refuses to lead")
        tab.wait_for_text("#findings .critical", "gravenutl witness force")
        tab.wait("$('#findings code') && !text('#findings').includes('`')")
        # This member rejects the requests for keys.
        tab.leave()
        tab.visit(members[0], "")
        follower.stop(signal.SIGKILL)
    members[0].request("kv/deleterange", key=b64("/witness"))


def test_it_works_without_a_quorum(tab, members):
    """The last test, because it stops members."""
    members[1].stop(signal.SIGKILL)
    tab.wait_for_text("#status .critical", "<s>graven-1 not responding")
    members[2].stop(signal.SIGKILL)
    tab.wait_for_text("#members", "1 of 3 members responding", "no response")
    tab.wait_for_text("#status .critical", "No quorum", "2 of 3 not responding")
    tab.wait("/quorum/.test(text('#findings .critical'))")
    tab.wait("text('#findings').includes('<s>graven-') && !$('s')")
    tab.wait_for_text("#missing", "<s>graven-1", "<s>graven-2")
    tab.wait("$('#revisions .mark.no-leader') && text('#revisions desc') != 'Peak 0/s'")
    tab.click("#findings .cause[href]", "since")
    tab.wait("text('#zoom').startsWith('since') && !$('#record[aria-busy]') && $('#writes')")
    tab.go(key_route(POD))
    tab.wait_for_text("#lines", "two")


def main():
    chosen = os.environ.get("GRAVEN_TESTS", "")
    tests = [test for name, test in globals().items() if name.startswith("test_") and chosen in name]
    assert tests, f"no test is named {chosen}"
    with Browser("chromium") as browser, cluster(3, "--console", *FLAGS, stem="<s>graven") as members:
        fill(members[0])
        for test in tests:
            start = time.monotonic()
            with Tab(browser, members[0]) as tab:
                test(tab, members)
                assert tab.errors() == [], tab.errors()
            print(f"{test.__name__}: {time.monotonic() - start:.1f} s")


if __name__ == "__main__":
    main()
