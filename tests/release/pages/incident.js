// Replaces the page's findings and records with an incident at fixed times, whatever the browser's clock says.
// From 11:40 to 11:42, a round trip from <s>a to b takes 250 ms. The members' time is always 12:00.
{
  const at = (time) => Date.parse(`2026-01-31T${time}Z`);
  const [now, since, until] = ["12:00", "11:40", "11:42"].map(at);
  const record = ({ seconds, end_ms = now - 1, step_seconds }) => {
    const [end, step_ms] = [Math.min(end_ms, now - 1), 5000 * Math.ceil(step_seconds / 5)];
    const start_ms = step_ms * Math.floor((end - 1000 * seconds) / step_ms);
    const length = Math.floor((end - start_ms) / step_ms) + 1;
    const each = (value) => Array.from({ length }, (_, step) => value(start_ms + step * step_ms));
    const member = (id, name, label, slow) => ({
      ...{ id, name, error: incident.error, now_ms: now, start_ms, step_ms },
      recorded_ms: each((time) => (incident.error || time < at("09:00") ? 0 : step_ms)),
      events: incident.events,
      series: [
        { name: "revisions", values: each((time) => (time < since ? step_ms / 10 : 0)) },
        { name: "errors", values: each((time) => (time >= since && time < until ? step_ms / 100 : 0)) },
        {
          ...{ name: "peer_round_trip", label, counts: each(() => 1) },
          values: each((time) => (time >= since && time < until ? slow : 400)),
        },
      ],
    });
    const members = [member("10", "<s>a", "b", 250_000), member("11", "b", "a", 400)];
    return { members: incident.isPeerDown ? [members[0], { id: "11", name: "b", error: "down" }] : members };
  };
  const finding = { severity: "WARNING", code: "slow-network", remedy: "Run `ping`.", since_ms: since };
  window.incident = {
    findings: [
      { ...finding, cause: "b was slow", until_ms: until, evidence: ["<s>a waited 250 ms"] },
      { ...finding, cause: "b is slow", evidence: ["other evidence"] },
      { code: "note", cause: "no time", remedy: "None." },
    ],
  };
  const send = fetch;
  window.fetch = async (url, options) => {
    if (url === "api/record") return Response.json(record((incident.request = JSON.parse(options.body))));
    if (url !== "api/explain") return send(url, options);
    return Response.json({ findings: incident.findings });
  };
  import("./lib/resources.js").then(({ reload }) => reload());
}
