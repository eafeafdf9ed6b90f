"""The manifests against Kubernetes' own schemas, and against each other. No cluster runs here."""

from __future__ import annotations

import base64
import ipaddress
import os
import re
import shutil
import subprocess
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import yaml
from support.common import need, need_program

from neurofed.security.pki import Pki

FOLDER = Path(__file__).resolve().parents[3] / "deploy" / "kubernetes"
VERSIONS = ("1.29", "1.34")


def _kustomization() -> dict[str, Any]:
    found: dict[str, Any] = yaml.safe_load((FOLDER / "kustomization.yaml").read_text())
    return found


def _manifests() -> list[dict[str, Any]]:
    files = [FOLDER / name for name in _kustomization()["resources"]]
    return [manifest for file in files for manifest in yaml.safe_load_all(file.read_text())]


def _of_kind(kind: str) -> dict[str, dict[str, Any]]:
    return {m["metadata"]["name"]: m for m in _manifests() if m["kind"] == kind}


@pytest.mark.slow
@pytest.mark.parametrize("version", VERSIONS)
def test_each_manifest_fits_its_schema(version: str) -> None:
    validator = need("kubernetes_validate", "dev")
    for manifest in _manifests():
        validator.validate(manifest, version, strict=True)


@pytest.mark.slow
def test_a_misspelt_field_would_be_found() -> None:
    validator = need("kubernetes_validate", "dev")
    manifest = _of_kind("StatefulSet")["worker"]
    manifest["spec"]["template"]["spec"]["containers"][0]["imagee"] = "x"
    with pytest.raises(validator.ValidationError):
        validator.validate(manifest, VERSIONS[0], strict=True)


def _rendered(folder: Path) -> list[dict[str, Any]]:
    """What kubectl makes of a kustomization."""
    need_program("kubectl")
    done = subprocess.run(["kubectl", "kustomize", str(folder)], capture_output=True, text=True, check=True)
    return list(yaml.safe_load_all(done.stdout))


@pytest.fixture(scope="module")
def monitored(tmp_path_factory: pytest.TempPathFactory) -> list[dict[str, Any]]:
    """The base with the component for monitoring, in a kustomization of one's own."""
    folder = tmp_path_factory.mktemp("monitored")
    base = os.path.relpath(FOLDER, folder.resolve())
    (folder / "kustomization.yaml").write_text(f"resources: [{base}]\ncomponents: [{base}/monitoring]\n")
    return _rendered(folder)


@pytest.fixture(scope="module")
def monitored_base(tmp_path_factory: pytest.TempPathFactory) -> list[dict[str, Any]]:
    """The same where the base itself names the component."""
    folder = tmp_path_factory.mktemp("base") / "kubernetes"
    shutil.copytree(FOLDER, folder)
    with (folder / "kustomization.yaml").open("a") as file:
        file.write("components: [monitoring]\n")
    return _rendered(folder)


@pytest.fixture(params=["monitored", "monitored_base"])
def cluster(request: pytest.FixtureRequest) -> dict[tuple[str, str], dict[str, Any]]:
    """What is applied, by kind and name."""
    return {(m["kind"], m["metadata"]["name"]): m for m in request.getfixturevalue(request.param)}


def _strict(schema: Any) -> Any:
    """The schema, in which no object takes a field that it does not name."""
    if isinstance(schema, list):
        return [_strict(part) for part in schema]
    if not isinstance(schema, dict):
        return schema
    changed = {key: _strict(value) for key, value in schema.items()}
    return {**changed, "additionalProperties": False} if "properties" in schema else changed


def _service_monitor_schema() -> dict[str, Any]:
    found = pytest.importorskip("cloudcoil.models.prometheus_operator.v1", reason="needs .ci/tools.txt")
    schema: dict[str, Any] = _strict(found.ServiceMonitor.model_json_schema(by_alias=True))
    return schema


@pytest.mark.slow
def test_with_monitoring_each_manifest_fits_its_schema_too(monitored: list[dict[str, Any]]) -> None:
    validator = need("kubernetes_validate", "dev")
    for manifest in monitored:
        if manifest["kind"] != "ServiceMonitor":
            validator.validate(manifest, VERSIONS[-1], strict=True)


@pytest.mark.slow
def test_the_service_monitor_fits_its_schema_and_a_misspelt_one_does_not() -> None:
    schema = _service_monitor_schema()
    monitor = yaml.safe_load((FOLDER / "monitoring" / "service-monitor.yaml").read_text())
    jsonschema = need("jsonschema", "dev")
    jsonschema.validate(monitor, schema)
    monitor["spec"]["endpoints"][0]["tlsConfig"]["servername"] = "x"
    with pytest.raises(jsonschema.ValidationError, match="servername"):
        jsonschema.validate(monitor, schema)


@pytest.mark.slow
def test_the_service_monitor_finds_the_port_that_prometheus_may_reach(monitored: list[dict[str, Any]]) -> None:
    found = {(manifest["kind"], manifest["metadata"]["name"]): manifest for manifest in monitored}
    monitor = found["ServiceMonitor", "aggregator"]["spec"]
    service = found["Service", "aggregator"]
    assert monitor["selector"]["matchLabels"].items() <= service["metadata"]["labels"].items()
    ports = {port["name"]: port["port"] for port in service["spec"]["ports"]}
    assert set(ports) == {"grpc", monitor["endpoints"][0]["port"]}, "the port of the base is still there"
    (container,) = found["StatefulSet", "aggregator"]["spec"]["template"]["spec"]["containers"]
    assert {port["name"] for port in container["ports"]} == set(ports)
    ingress = found["NetworkPolicy", "aggregator"]["spec"]["ingress"]
    assert [rule["ports"][0]["port"] for rule in ingress] == [9050, ports["http"]]
    assert found["NetworkPolicy", "worker"]["spec"].get("ingress", []) == []


@pytest.mark.slow
def test_the_secrets_of_monitoring_are_those_it_asks_for(tmp_path: Path, monitored: list[dict[str, Any]]) -> None:
    Pki.create(tmp_path / "pki", ["aggregator"], ["worker-0"])
    (tmp_path / "pki" / "http").mkdir()
    (tmp_path / "pki" / "http" / "tokens").write_text("operator secret\nviewer public\n")
    script = ["sh", str(FOLDER / "secrets.sh"), str(tmp_path / "pki")]
    done = subprocess.run(script, capture_output=True, text=True, check=True)
    secrets = {secret["metadata"]["name"]: secret["data"] for secret in yaml.safe_load_all(done.stdout)}
    assert base64.b64decode(secrets["neurofed-monitoring"]["viewer-token"]) == b"public"
    assert b"secret" in base64.b64decode(secrets["neurofed-http"]["tokens"])
    (endpoint,) = next(m for m in monitored if m["kind"] == "ServiceMonitor")["spec"]["endpoints"]
    for asked in (endpoint["tlsConfig"]["ca"]["secret"], endpoint["authorization"]["credentials"]):
        assert asked["key"] in secrets[asked["name"]]


@pytest.mark.slow
def test_each_worker_is_given_its_own_data_read_only(tmp_path: Path) -> None:
    base = os.path.relpath(FOLDER, tmp_path.resolve())
    (tmp_path / "kustomization.yaml").write_text(f"resources: [{base}]\ncomponents: [{base}/own-data]\n")
    rendered = _rendered(tmp_path)
    worker = next(m for m in rendered if (m["kind"], m["metadata"]["name"]) == ("StatefulSet", "worker"))
    need("kubernetes_validate", "dev").validate(worker, VERSIONS[-1], strict=True)
    pod = worker["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    variables = {variable["name"]: variable for variable in container["env"]}
    (mount,) = (mount for mount in container["volumeMounts"] if mount["name"] == "data")
    assert variables["NEUROFED_DATA_FOLDERS"]["value"] == f"own={mount['mountPath']}"
    assert (mount["subPathExpr"], mount["readOnly"]) == ("$(NEUROFED_WORKER_NAME)", True)
    assert variables["NEUROFED_WORKER_NAME"]["valueFrom"]["fieldRef"]["fieldPath"] == "metadata.name"
    (volume,) = (volume for volume in pod["volumes"] if volume["name"] == "data")
    # Where a volume can be written to, Kubernetes gives all files of it to the pod's group
    assert volume["persistentVolumeClaim"] == {"claimName": "worker-data", "readOnly": True}


def test_every_file_is_part_of_the_base() -> None:
    assert {path.name for path in FOLDER.glob("*.yaml")} == {"kustomization.yaml", *_kustomization()["resources"]}


@pytest.mark.slow
def test_what_is_mounted_is_there_and_used() -> None:
    for name, manifest in _of_kind("StatefulSet").items():
        spec = manifest["spec"]
        pod = spec["template"]["spec"]
        there = {v["name"] for v in pod["volumes"]} | {c["metadata"]["name"] for c in spec["volumeClaimTemplates"]}
        containers = [*pod["initContainers"], *pod["containers"]]
        assert there == {mount["name"] for c in containers for mount in c["volumeMounts"]}, name
        assert spec["selector"]["matchLabels"].items() <= spec["template"]["metadata"]["labels"].items()
        assert spec["serviceName"] in _of_kind("Service")


def test_pods_have_no_more_rights_than_they_need() -> None:
    for manifest in _of_kind("StatefulSet").values():
        pod = manifest["spec"]["template"]["spec"]
        assert pod["securityContext"]["runAsNonRoot"]
        assert pod["automountServiceAccountToken"] is False
        for container in (*pod["initContainers"], *pod["containers"]):
            assert container["securityContext"] == {
                "allowPrivilegeEscalation": False,
                "readOnlyRootFilesystem": True,
                "capabilities": {"drop": ["ALL"]},
            }
            assert container["resources"]["limits"]["memory"]
            assert container["image"] in {image["name"] for image in _kustomization()["images"]}


def test_all_pods_fit_on_a_node_with_two_cpus():
    node_millicpus, system_pods_millicpus = 2000, 750
    requested_millicpus = 0
    for manifest in _of_kind("StatefulSet").values():
        (container,) = manifest["spec"]["template"]["spec"]["containers"]
        pod_millicpus = int(container["resources"]["requests"]["cpu"].removesuffix("m"))
        requested_millicpus += manifest["spec"]["replicas"] * pod_millicpus
    assert requested_millicpus <= node_millicpus - system_pods_millicpus


@pytest.mark.slow
def test_policies_let_workers_reach_the_aggregator_and_nothing_reach_workers() -> None:
    policies = _of_kind("NetworkPolicy")
    labels = {name: m["spec"]["template"]["metadata"]["labels"] for name, m in _of_kind("StatefulSet").items()}
    assert {name: p["spec"]["podSelector"]["matchLabels"] for name, p in policies.items()} == labels
    assert policies["worker"]["spec"]["ingress"] == []
    allowed = [peer["podSelector"]["matchLabels"] for peer in policies["aggregator"]["spec"]["ingress"][0]["from"]]
    assert labels["worker"] in allowed


Cluster = dict[tuple[str, str], dict[str, Any]]


def _selects(peer: dict[str, Any], pod: dict[str, str]) -> bool:
    """Whether a peer of a policy is a pod with these labels, in any namespace."""
    return bool(peer["podSelector"]["matchLabels"].items() <= pod.items())


@pytest.mark.parametrize(
    ("pod", "port"),
    [
        ({"app.kubernetes.io/name": "worker"}, 9050),
        ({"neurofed/client": "true"}, 9050),
        ({"app.kubernetes.io/name": "prometheus"}, 8080),
    ],
)
def test_pods_of_others_reach_the_aggregator(cluster: Cluster, pod: dict[str, str], port: int) -> None:
    rules = cluster["NetworkPolicy", "aggregator"]["spec"]["ingress"]
    assert [r["ports"][0]["port"] for r in rules for peer in r["from"] if _selects(peer, pod)] == [port]


def test_workers_reach_the_aggregator_and_the_clusters_name_service(cluster: Cluster) -> None:
    rules = cluster["NetworkPolicy", "worker"]["spec"]["egress"]

    def ports(pod: dict[str, str]) -> set[tuple[str, int]]:
        open_to = [rule for rule in rules for peer in rule["to"] if _selects(peer, pod)]
        return {(port["protocol"], port["port"]) for rule in open_to for port in rule["ports"]}

    assert ports({"k8s-app": "kube-dns"}) == {("UDP", 53), ("TCP", 53)}
    assert ports(cluster["StatefulSet", "aggregator"]["spec"]["template"]["metadata"]["labels"]) == {("TCP", 9050)}


@pytest.mark.parametrize("name", ["aggregator", "worker"])
def test_policies_and_services_select_our_pods(cluster: Cluster, name: str) -> None:
    spec = cluster["StatefulSet", name]["spec"]
    labels = spec["template"]["metadata"]["labels"]
    assert labels == {"app.kubernetes.io/name": name, "app.kubernetes.io/part-of": "neurofed"}
    assert _selects(cluster["NetworkPolicy", name]["spec"], labels)
    assert cluster["Service", name]["spec"]["selector"].items() <= labels.items()
    # Kubernetes refuses any change of these two, so a set that is there could not be updated
    assert spec["selector"]["matchLabels"] == labels
    assert spec["volumeClaimTemplates"][0]["metadata"]["labels"] == {"app.kubernetes.io/part-of": "neurofed"}


def test_no_probe_ends_a_worker_whose_aggregator_is_away(cluster: Cluster) -> None:
    (container,) = cluster["StatefulSet", "worker"]["spec"]["template"]["spec"]["containers"]
    assert {field for field in container if field.endswith("Probe")} == {"readinessProbe"}


def test_the_keys_of_private_runs_stay_private(cluster: Cluster) -> None:
    """Kubernetes lets a group read and write all files of a volume at each start, unless it is told otherwise."""
    for name in ("aggregator", "worker"):
        pod = cluster["StatefulSet", name]["spec"]["template"]["spec"]
        assert pod["securityContext"]["fsGroupChangePolicy"] == "OnRootMismatch"


def test_a_key_that_a_group_can_read_is_closed_again(cluster: Cluster, tmp_path: Path) -> None:
    (first,) = cluster["StatefulSet", "aggregator"]["spec"]["template"]["spec"]["initContainers"]
    for folder in ("given/server", "tls", "runs/a", "runs/b"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "given/server/tls.key").touch()
    script = re.sub(r"/(?=(given|tls|runs)/?\b)(?<![\w$*]/)", f"{tmp_path}/", first["command"][-1])
    key = tmp_path / "runs/a/privacy.key"
    for key_there in (False, True):
        if key_there:
            key.touch(0o660)
        subprocess.run([*first["command"][:-1], script], check=True)
    assert key.stat().st_mode & 0o777 == 0o600


@pytest.mark.slow
def test_the_secrets_are_those_that_pods_mount(tmp_path: Path) -> None:
    pki = Pki.create(tmp_path / "pki", ["aggregator"], ["worker-0", "worker-1", "gate", "worker-at-home"])
    pki.token("worker-9", timedelta(hours=1), tmp_path / "pki" / "worker-9.token")
    script = ["sh", str(FOLDER / "secrets.sh"), str(tmp_path / "pki")]
    done = subprocess.run(script, capture_output=True, text=True, check=True)
    secrets = {secret["metadata"]["name"]: secret["data"] for secret in yaml.safe_load_all(done.stdout)}
    mounted = {
        volume["secret"]["secretName"]
        for manifest in _of_kind("StatefulSet").values()
        for volume in manifest["spec"]["template"]["spec"]["volumes"]
        if "secret" in volume
    }
    assert mounted == secrets.keys()
    assert secrets["neurofed-workers"].keys() == {
        f"worker-{k}.{file}" for k in range(2) for file in ("ca.crt", "tls.crt", "tls.key")
    }
    key = base64.b64decode(secrets["neurofed-workers"]["worker-1.tls.key"])
    assert key == (tmp_path / "pki" / "worker-worker-1" / "tls.key").read_bytes()
    assert "ca.key" not in done.stdout
    size_bytes = sum(len(name) + len(base64.b64decode(text)) for name, text in secrets["neurofed-workers"].items())
    assert 600 * size_bytes / 2 < 2**20, "the manual promises room for 600 workers"


def test_a_worker_takes_its_own_certificate_or_says_how_to_get_one(tmp_path: Path) -> None:
    (first,) = _of_kind("StatefulSet")["worker"]["spec"]["template"]["spec"]["initContainers"]
    script = re.sub(r" /(given|tls)/", rf" {tmp_path}/\1/", first["command"][-1])
    (tmp_path / "given").mkdir()
    for file in ("ca.crt", "tls.crt", "tls.key"):
        (tmp_path / "given" / f"worker-5.{file}").write_text(file)

    def start(name: str) -> subprocess.CompletedProcess[str]:
        command = [*first["command"][:-1], script]
        return subprocess.run(command, env={**os.environ, "NAME": name}, capture_output=True, text=True, check=False)

    assert start("worker-5").returncode == 0
    assert (tmp_path / "tls/worker-worker-5/tls.key").read_text() == "tls.key"
    refused = start("worker-6")
    assert (refused.returncode, "provision issue pki worker worker-6" in refused.stderr) == (1, True)


@pytest.mark.parametrize(
    ("address", "ports"), [("203.0.113.7", [443]), ("2001:db8::7", [443]), ("10.96.0.1", []), ("fd00::1", [])]
)
def test_the_aggregator_downloads_only_from_outside(cluster: Cluster, address: str, ports: list[int]) -> None:
    def contains(block: dict[str, Any]) -> bool:
        host = ipaddress.ip_address(address)
        is_excepted = any(host in ipaddress.ip_network(cidr) for cidr in block.get("except", ()))
        return host in ipaddress.ip_network(block["cidr"]) and not is_excepted

    rules = cluster["NetworkPolicy", "aggregator"]["spec"]["egress"]
    open_to = [rule for rule in rules for peer in rule["to"] if "ipBlock" in peer and contains(peer["ipBlock"])]
    assert [port["port"] for rule in open_to for port in rule["ports"]] == ports
    assert cluster["NetworkPolicy", "worker"]["spec"]["egress"][-1] in rules, "it needs the name service too"


def test_workers_are_spread_over_nodes_but_also_start_on_one(cluster: Cluster) -> None:
    template = cluster["StatefulSet", "worker"]["spec"]["template"]
    (spread,) = template["spec"]["topologySpreadConstraints"]
    assert (spread["topologyKey"], spread["whenUnsatisfiable"]) == ("kubernetes.io/hostname", "ScheduleAnyway")
    assert spread["labelSelector"]["matchLabels"].items() <= template["metadata"]["labels"].items()


@pytest.mark.slow
def test_a_worker_with_a_gpu_keeps_its_data_and_its_name(tmp_path: Path) -> None:
    base = os.path.relpath(FOLDER, tmp_path.resolve())
    (tmp_path / "kustomization.yaml").write_text(f"resources: [{base}]\ncomponents: [{base}/own-data, {base}/gpu]\n")
    worker = next(m for m in _rendered(tmp_path) if (m["kind"], m["metadata"]["name"]) == ("StatefulSet", "worker"))
    need("kubernetes_validate", "dev").validate(worker, VERSIONS[-1], strict=True)
    (container,) = worker["spec"]["template"]["spec"]["containers"]
    variables = {variable["name"]: variable.get("value") for variable in container["env"]}
    assert variables.keys() >= {"NEUROFED_WORKER_NAME", "NEUROFED_DATA_FOLDERS", "LD_LIBRARY_PATH"}
    assert (variables["NEUROFED_WORKER_JOIN_DEVICE"], container["resources"]["limits"]["nvidia.com/gpu"]) == (
        "cuda",
        "1",
    )
