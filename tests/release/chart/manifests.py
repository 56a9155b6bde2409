"""Lints and renders the chart, validates its objects against the schemas of Kubernetes, and tries wrong values."""

import json
import re
import subprocess
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import kubernetes_validate
import yaml
from graven_harness.paths import REPOSITORY

CHART = str(REPOSITORY / "tools/package/chart")
KUBERNETES = "1.34"
# Their schemas are not part of Kubernetes.
CUSTOM_KINDS = {"Issuer", "Certificate", "PodMonitor", "PrometheusRule"}

Objects = list[dict[str, Any]]

SECRET = {"name": "secret", "key": "key"}
AUTH = {"enabled": True, "rootPassword": SECRET}
# Text that would break a template which does not quote it.
AWKWARD = "a: b\n\"'{{ x }}$(POD_NAME) #"

EVERYTHING = {
    "members": 5,
    "image": {"repository": "registry.example/graven/etcd", "tag": "1", "pullSecrets": ["pull"]},
    "persistence": {"storageClass": "fast", "size": "100Gi"},
    "tls": {"certManager": {"issuerRef": {"name": "company", "kind": "ClusterIssuer"}, "extraDNSNames": ["a.example"]}},
    "auth": {**AUTH, "users": [
        {"name": AWKWARD, "password": SECRET, "permissions": [{"key": AWKWARD, "access": "read"}]},
        {"name": "by-certificate", "permissions": [{"prefix": "", "access": "write"}]}]},
    "backup": {"url": "s3://bucket/a: b", "encryptionKey": SECRET, "ca": SECRET, "credentialsSecret": "s3"},
    "monitoring": {"podMonitor": True, "rules": True, "dashboard": True, "labels": {"release": "prometheus"}},
    "service": {"type": "LoadBalancer", "annotations": {"a": AWKWARD}},
    "antiAffinity": "required",
    "extraArgs": ["--quota-backend-bytes=8589934592"],
    "extraEnv": [{"name": "A", "value": AWKWARD}],
    "extraVolumes": [{"name": "extra", "emptyDir": {}}],
    "extraVolumeMounts": [{"name": "extra", "mountPath": "/extra"}],
    "podAnnotations": {"a": AWKWARD},
    "podLabels": {"a": "b"},
    "serviceAccountAnnotations": {"a": "b"},
    "nodeSelector": {"disk": "nvme"},
    "tolerations": [{"operator": "Exists"}],
    "topologySpreadConstraints": [{"maxSkew": 1, "topologyKey": "zone", "whenUnsatisfiable": "DoNotSchedule"}],
    "priorityClassName": "critical",
}

VALID = [
    {},
    EVERYTHING,
    {"members": 1, "tls": {"mode": "none"}, "networkPolicy": False},
    {"tls": {"mode": "secrets", "requireClientCertificates": False, "secrets": {"server": "1", "peer": "true"}}},
]


def user(**fields: Any) -> dict[str, Any]:
    return {"auth": {**AUTH, "users": [{"name": "app", **fields}]}}


WRONG = [
    ({"members": 2}, "/members"),
    ({"members": "3"}, "/members"),
    ({"replicas": 3}, "'replicas' not allowed"),
    ({"fullnameOverride": "x" * 53}, "/fullnameOverride"),
    ({"persistence": {"size": "8 GB"}}, "/persistence/size"),
    ({"persistence": {"directory": "../etc"}}, "/persistence/directory"),
    ({"tls": {"mode": "auto"}}, "/tls/mode"),
    ({"tls": {"mode": "secrets", "secrets": {"server": "a"}}}, "needs tls.secrets.server and tls.secrets.peer"),
    ({"tls": {"secrets": {"peer": "a"}}}, "tls.secrets needs tls.mode secrets"),
    ({"tls": {"mode": "none", "certManager": {"issuerRef": {"name": "a"}}}}, "needs tls.mode cert-manager"),
    ({"auth": {"enabled": True}}, "auth.enabled needs auth.rootPassword"),
    ({"auth": {"enabled": True, "rootPassword": "hunter2"}}, "/auth/rootPassword"),
    ({"auth": {"enabled": True, "rootPassword": {"name": "a"}}}, "/auth/rootPassword"),
    ({"auth": {"users": [{"name": "app"}]}}, "need auth.enabled"),
    (user(name="root"), '"root" exists already'),
    ({**user(), "tls": {"mode": "none"}}, '"app" needs a password'),
    (user(permissions=[{"key": "a", "access": "all"}]), "/permissions/0/access"),
    (user(permissions=[{"key": "a", "prefix": "a", "access": "read"}]), "/permissions/0"),
    (user(permissions=[{"key": "a", "access": "read"}, {"prefix": "a", "access": "write"}]), "two permissions"),
    ({"backup": {"url": "s3://key:secret@bucket"}}, "/backup/url"),
    ({"backup": {"url": "/var/lib/graven/backup"}}, "must be on one of extraVolumeMounts"),
    ({"backup": {"url": "s3://bucket", "retention": "7d"}}, "/backup/retention"),
    ({"backup": {"encryptionKey": SECRET}}, "need backup.url"),
    ({"podLabels": {"app.kubernetes.io/name": "a"}}, "the chart sets app.kubernetes.io/name"),
    ({"extraArgs": ["--auto-join=false"]}, "the chart sets --auto-join"),
    ({"extraArgs": ["--force-new-cluster"]}, "--force-new-cluster cannot be used"),
    ({"extraEnv": [{"name": "ETCD_CONFIG_FILE", "value": "a"}]}, "--config-file cannot be used"),
]


def helm(values: dict[str, Any], *args: str) -> subprocess.CompletedProcess[str]:
    with tempfile.NamedTemporaryFile("w", suffix=".json") as file:
        json.dump(values, file)
        file.flush()
        return subprocess.run(["helm", *args, CHART, "--values", file.name, "--kube-version", KUBERNETES],
                              capture_output=True, text=True, check=False)


def render(values: dict[str, Any]) -> Objects:
    result = helm(values, "template", "store", "--namespace", "team")
    assert result.returncode == 0, result.stderr
    return [item for item in yaml.safe_load_all(result.stdout) if item]


def only(objects: Objects, kind: str) -> dict[str, Any]:
    [found] = [item for item in objects if item["kind"] == kind]
    return found


def check_valid(values: dict[str, Any]) -> Objects:
    lint = helm(values, "lint", "--strict")
    assert lint.returncode == 0, lint.stdout
    objects = render(values)
    for item in objects:
        assert item["metadata"]["namespace"] == "team", item
        if item["kind"] not in CUSTOM_KINDS:
            kubernetes_validate.validate(item, KUBERNETES, strict=True)
    return objects


def check_wrong(values: dict[str, Any], cause: str) -> None:
    result = helm(values, "template", "store")
    assert result.returncode != 0 and cause in result.stderr and not result.stdout, f"{values}: {result.stderr}"


def check_validator(objects: Objects) -> None:
    """The validator must find a planted fault."""
    faulty = json.loads(json.dumps(only(objects, "StatefulSet")).replace("readinessProbe", "readyProbe"))
    try:
        kubernetes_validate.validate(faulty, KUBERNETES, strict=True)
    except kubernetes_validate.ValidationError:
        return
    raise AssertionError("the validator accepts an unknown field")


def check_contents(default: Objects, everything: Objects, single: Objects) -> None:
    template = only(default, "StatefulSet")["spec"]["template"]
    assert only(render({"members": 5}), "StatefulSet")["spec"]["template"] == template, "scaling restarts the pods"
    assert render({}) == default, "rendering is not deterministic, so GitOps would see a change each time"
    assert only(default, "PodDisruptionBudget")["spec"]["maxUnavailable"] == 1
    assert all(item["kind"] != "PodDisruptionBudget" for item in single)

    users = json.loads(only(everything, "StatefulSet")["spec"]["template"]["metadata"]["annotations"]["graven/users"])
    assert (users["users"][1]["name"], users["users"][1]["permissions"][0]["key"]) == (AWKWARD, AWKWARD)
    monitoring = REPOSITORY / "tools/package/monitoring"
    assert only(everything, "PrometheusRule")["spec"] == yaml.safe_load((monitoring / "alerts.yaml").read_text())
    [dashboard] = [item for item in everything if "grafana_dashboard" in item["metadata"]["labels"]]
    assert dashboard["data"]["graven.json"] == (monitoring / "dashboard.json").read_text()
    monitor = only(everything, "PodMonitor")["spec"]
    assert monitor["selector"]["matchLabels"].items() <= template["metadata"]["labels"].items()
    ports = [port["name"] for port in template["spec"]["containers"][0]["ports"]]
    assert monitor["podMetricsEndpoints"][0]["port"] in ports

    chart = yaml.safe_load(Path(CHART, "Chart.yaml").read_text())
    version = re.search(r'^version = "(.*)"', (REPOSITORY / "Cargo.toml").read_text(), re.MULTILINE)
    assert version and chart["version"] == version[1] and chart["appVersion"].endswith(f"-graven.{version[1]}")


def check_space(default: Objects) -> None:
    """By default history is compacted, and a volume has four times the quota of 2Gi, plus 1.5Gi."""
    def retention(objects: Objects) -> list[str]:
        args = only(objects, "StatefulSet")["spec"]["template"]["spec"]["containers"][0]["args"]
        return [arg.split("=")[1] for arg in args if arg.startswith("--auto-compaction-retention")]

    assert retention(default) == ["8h"]
    assert "--auto-compaction-before-quota" in json.dumps(only(default, "StatefulSet"))
    assert retention(render({"extraArgs": ["--auto-compaction-retention=0"]})) == ["0"]
    assert retention(render({"extraEnv": [{"name": "ETCD_AUTO_COMPACTION_RETENTION", "value": "1h"}]})) == []
    [claim] = only(default, "StatefulSet")["spec"]["volumeClaimTemplates"]
    assert claim["spec"]["resources"]["requests"]["storage"] == "10Gi"


def check_manual() -> None:
    """Each YAML block of the manual is a valid set of values."""
    blocks = re.findall(r"```yaml\n(.*?)```", (REPOSITORY / "docs/CHART.md").read_text(), re.DOTALL)
    assert blocks
    for block in blocks:
        render(yaml.safe_load(block))


def check_job(default: Objects) -> None:
    """The Job that qualifies a volume runs once, with a member's image, privileges and size of volume."""
    job = yaml.safe_load((REPOSITORY / "tools/package/check-volume.yaml").read_text())
    kubernetes_validate.validate(job, KUBERNETES, strict=True)
    members = only(default, "StatefulSet")["spec"]
    pod, member = job["spec"]["template"]["spec"], members["template"]["spec"]
    assert (job["spec"]["backoffLimit"], pod["restartPolicy"]) == (0, "Never")
    assert pod["securityContext"].items() <= member["securityContext"].items()
    [container], [volume] = pod["containers"], pod["volumes"]
    for field in ["image", "securityContext"]:
        assert container[field] == member["containers"][0][field], field
    assert container["volumeMounts"] == [{"name": volume["name"], "mountPath": container["command"][2]}]
    claim = volume["ephemeral"]["volumeClaimTemplate"]
    assert claim["spec"]["resources"] == members["volumeClaimTemplates"][0]["spec"]["resources"]


def main() -> None:
    with ThreadPoolExecutor(2) as pool:
        default, everything, single, _ = pool.map(check_valid, VALID)
        list(pool.map(lambda case: check_wrong(*case), WRONG))
    check_validator(default)
    check_contents(default, everything, single)
    check_space(default)
    check_job(default)
    check_manual()
    print(f"manifests: {len(VALID)} sets of values are valid, {len(WRONG)} are rejected with their cause")


if __name__ == "__main__":
    main()
