"""Uses the console's findings and charts in a browser, with the made-up data of incident.js.

usage: tests/release/pages/console_charts.py GRAVEN
"""

from pathlib import Path

from console_tab import SHIFT, Tab
from graven_harness.arguments import cluster
from graven_harness.browser import Browser
from look import CHECK_SCRIPT, VIEWPORTS

HOUR = "#/cluster?period=1h"
PLOT = "#round-trips .plot"
RELOAD = "import('./lib/resources.js').then(({reload}) => reload())"


def zoomed(start, end):
    """The times of a link are in UTC. The browser's zone is two hours ahead."""
    return f"{HOUR}&from=2026-01-31T{start}Z&to=2026-01-31T{end}Z"


def wait_for_route(tab, route):
    tab.wait(f"location.hash == '{route}' && !!$('#zoom') == location.hash.includes('from') && !$('[aria-busy]')")


def test_evidence_is_folded_and_stays_open_when_findings_change(tab):
    shown = "$('#findings').innerText"
    assert tab.texts(".cause")[1:] == ["b is slow since 2026-01-31 13:40:00", "no time "]
    assert "waited" not in tab.wait(shown) and not tab.has(".finding:last-child :is(button, [href])")
    tab.click(".finding button")
    tab.browser.evaluate(f"incident.findings.reverse().splice(1, 1); {RELOAD}")
    tab.wait(f"texts('.finding').length == 2 && {shown}.includes('<s>a waited 250 ms')")
    tab.click(".finding button")
    tab.wait(f"!{shown}.includes('waited')")
    assert tab.route() == HOUR


def test_a_finding_zooms_all_charts(tab):
    tab.click(".finding", "was slow")
    wait_for_route(tab, zoomed("11:39:30", "11:42:30"))
    assert tab.texts(".times span") == ["13:40", "13:41", "13:42"] * 10
    tab.click(".cause", "is slow")
    tab.wait("text('#zoom').startsWith('since') && !$('[aria-busy]') && !incident.request.end_ms")
    assert tab.route() == f"{HOUR}&from=2026-01-31T11:35:00Z", tab.route()


def test_the_pointer_shows_values_in_all_charts(tab):
    tab.mouse("Moved", PLOT, 41 / 60)
    tab.wait_for_text("#round-trips .tooltip", "13:41:00", "<s>a \u2192 b250 ms", "b \u2192 <s>a400 \u00b5s")
    assert tab.texts("#errors .figure") == ["20/s"]
    tab.mouse("Moved", "#top", 0.5)
    tab.wait("text('#errors .figure') == '0/s' && !text('.tooltip').trim()")


def test_dragging_loads_finer_steps_and_there_are_ways_back(tab):
    tab.drag(PLOT, 0.5, 0.505)
    assert tab.route() == HOUR and tab.wait("incident.request.step_seconds") == 15
    for start, end, route, back in [
        (0.5, 0.75, zoomed("11:30:00", "11:45:00"), "$('#zoom').click()"),
        (0.75, 0.5, zoomed("11:30:00", "11:45:00"), "history.back()"),
        (0.25, -0.5, zoomed("11:00:00", "11:15:00"), "$('#record .choice :nth-child(2)').click()"),
    ]:
        tab.drag(PLOT, start, end)
        wait_for_route(tab, route)
        assert tab.wait("incident.request.step_seconds") == 5
        assert tab.texts("#share code") == [tab.url + route]
        tab.wait(f"({back}, true)")
        wait_for_route(tab, HOUR)


def test_the_keyboard_shows_values_and_zooms(tab):
    tab.wait(f"($('{PLOT}').focus(), true)")
    tab.press("Home", "ArrowLeft", "ArrowRight")
    tab.wait_for_text("#round-trips .tooltip", "13:00:15", "400")
    tab.press("End", modifiers=SHIFT)
    tab.press("Escape", "Enter")
    assert tab.route() == HOUR
    tab.press("ArrowLeft", "ArrowLeft", modifiers=SHIFT)
    tab.press("Enter")
    wait_for_route(tab, zoomed("11:59:30", "12:00:00"))


def test_bad_links_are_explained(tab):
    for route, text in [
        (f"{HOUR}&from=<s>", "needs times such as"),
        (f"{HOUR}&from=2026-02-30T00:00:00Z", "needs times such as"),
        (f"{HOUR}&from=1969-01-01T00:00:00Z", "needs times such as"),
        (f"{HOUR}&to=2026-01-31T11:00:00Z", "needs times such as"),
        (zoomed("11:00:00", "25:00:00"), "Showing the last 1 h"),
        (zoomed("11:00:00", "11:00:00"), "must end after it begins"),
        (zoomed("01:00:00", "02:00:00"), "Nothing is recorded"),
        (zoomed("13:00:00", "14:00:00"), "Nothing is recorded"),
        (f"{HOUR}&from=2000-01-01T00:00:00Z&to=9999-01-01T00:00:00Z", "Jan 30"),
    ]:
        tab.go(route)
        tab.wait_until_loaded()
        tab.wait_for_text("#record", text)
        assert tab.wait("incident.request.seconds") <= 172_800


def test_an_unread_record_is_not_called_empty(tab):
    tab.browser.evaluate(f"incident.error = 'i/o timeout'; {RELOAD}")
    tab.wait("text('#missing').includes('i/o timeout') && !text('#record').includes('Nothing is recorded')")


def test_the_badge_names_the_worst_finding(tab):
    tab.wait("texts('.finding').length == 3 && text('#status .badge.warning') == 'Slow network +1'")


def test_revisions_are_not_summed_over_the_members(tab):
    tab.mouse("Moved", "#revisions .plot", 0.5)
    tab.wait("text('#revisions .figure') == '100/s' && text('#writes header .note') == 'sum'")


def test_a_survivor_shows_the_revisions_and_the_loss_of_the_leader(tab):
    event = "{kind: 'election', text: 'there is no leader', time_ms: Date.parse('2026-01-31T11:40:00Z')}"
    tab.browser.evaluate(f"incident.isPeerDown = true; incident.events = [{event}]; {RELOAD}")
    tab.wait("text('#writes header .note') == 'sum of 1 of 2 members' && text('#revisions desc') == 'Peak 100/s'")
    assert tab.wait("$('#revisions .mark.no-leader')?.title") == "2026-01-31 13:40:00 <s>a: there is no leader"


def test_an_incident_renders_well(tab):
    tab.go(zoomed("11:39:30", "11:42:30"))
    tab.wait_until_loaded()
    tab.click(".finding button")
    tab.click("#record button", "Share")
    tab.wait(f"$('#share:popover-open') && ($('{PLOT}').focus(), true)")
    for name, width, scheme in VIEWPORTS:
        tab.browser.emulate(width, scheme)
        tab.press("End")
        problems = tab.browser.evaluate(CHECK_SCRIPT.replace("WIDTH", str(width)))
        assert problems == [], (name, problems)


def main():
    with Browser("chromium") as browser, cluster(1, "--console") as [member]:
        for test in [test for name, test in globals().items() if name.startswith("test_")]:
            with Tab(browser, member, HOUR) as tab:
                browser.call("Emulation.setTimezoneOverride", timezoneId="Etc/GMT-2")
                tab.wait_until_loaded()
                browser.evaluate((Path(__file__).parent / "incident.js").read_text())
                tab.wait("text('#findings').includes('b was slow') && !$('[aria-busy]')")
                test(tab)
                assert tab.errors() == [], tab.errors()
            print(f"{test.__name__}: passed")


if __name__ == "__main__":
    main()
