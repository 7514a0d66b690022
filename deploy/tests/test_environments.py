"""staging/ and production/, Terraform and the workflows. The workflows' steps run against a real API server."""

import base64
import ipaddress
import json
import os
import re
import shutil
import tomllib
from pathlib import Path

import pytest
import yaml
from kube.release import Release
from kube.sandbox import CHART, DIGEST, REPOSITORY, SCRIPTS, Sandbox, documents
from namespaces import eventually, run

STAGES = ("staging", "production")
WORKFLOWS = {path.stem: yaml.safe_load(path.read_text()) for path in (REPOSITORY / ".github/workflows").glob("*.yml")}
HEAT_JOB = '{"kernel": "heat", "alpha": 0.25, "state": [[0, 0, 0], [0, 8, 0], [0, 0, 0]]}\n'


def replace(path, old, new):
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


def check_out(directory):
    """Copies what the workflows use, and pins the images as an administrator would."""
    for name in *STAGES, "deploy/helm", "deploy/scripts", "deploy/terraform":
        shutil.copytree(REPOSITORY / name, directory / name)
    (directory / "operators").symlink_to(REPOSITORY / "operators")  # Staging's topics use their job schemas.
    for name in "production/values.yaml", "production/operators/helios.yaml", "staging/operators/helios.yaml":
        replace(directory / name, 'digest: ""', f'digest: "{DIGEST}"')
    return directory


def render(checkout, stage):
    files = [*sorted((checkout / stage / "operators").glob("*.yaml")), checkout / stage / "values.yaml"]
    values = [f"--values={file}" for file in files]
    return documents(run("helm", "template", "arqonbus", CHART, f"--namespace=arqonbus-{stage}", *values))


@pytest.fixture(scope="module")
def rendered(tmp_path_factory):
    checkout = check_out(tmp_path_factory.mktemp("rendered"))
    return {stage: {(m["kind"], m["metadata"]["name"]): m for m in render(checkout, stage)} for stage in STAGES}


def test_production_needs_digests_and_approvals(tmp_path):
    assert "digest is empty" in run(SCRIPTS / "check", REPOSITORY / "production", fails=True)
    production = check_out(tmp_path) / "production"
    run(SCRIPTS / "check", production)
    replace(production / "bus/operators/helios@0.3.0.yaml", "stage: production", "stage: staging")
    assert "helios@0.3.0 is not approved" in run(SCRIPTS / "check", production, fails=True)


def test_staging_mirrors_production(rendered):
    staging, production = (rendered[stage] for stage in STAGES)
    assert {key for key in staging if not re.search("genesis|console", key[1])} == production.keys() < staging.keys()
    assert [rendered[stage]["StatefulSet", "arqonbus-node"]["spec"]["replicas"] for stage in STAGES] == [3, 5]
    for name in "helios-limits.rego", "helios-limits.tar.gz", "helios-limits.yaml":
        assert len({(REPOSITORY / stage / "bus/policies" / name).read_bytes() for stage in STAGES}) == 1


def test_a_pod_must_outlast_its_drain_and_silence_hook():
    values = [f"--values={REPOSITORY}/staging/{name}.yaml" for name in ("values", "operators/genesis")]
    helm = ["helm", "template", "arqonbus", CHART, *values]
    hook = "--set=operators.genesis.config.silence_url=http://127.0.0.1:3000/off"
    grace = "--set=operators.genesis.terminationGracePeriodSeconds=45"
    run(*helm, hook)
    run(*helm, grace)
    assert "30 s for its silence hook" in run(*helm, hook, grace, fails=True)


def test_production_is_locked_down(rendered):
    production = rendered["production"]
    auth = tomllib.loads(production["ConfigMap", "arqonbus-node"]["data"]["config.toml"])["auth"]
    assert auth["require_approval"] and auth["strict_permissions"]
    pods = [m["spec"]["template"]["spec"] for m in production.values() if "template" in m.get("spec", {})]
    assert len(pods) == 3
    for pod in pods:
        assert pod["securityContext"]["runAsNonRoot"] and not pod["automountServiceAccountToken"]
        for container in pod["containers"] + pod.get("initContainers", []):
            assert container["image"].endswith(f"@{DIGEST}")
            assert container["securityContext"]["readOnlyRootFilesystem"]
    services = [m["spec"] for (kind, _), m in production.items() if kind == "Service"]
    exposed = [port["targetPort"] for s in services if s.get("type", "ClusterIP") != "ClusterIP" for port in s["ports"]]
    assert exposed == ["websocket"]


def selects(selector, labels):
    assert selector.keys() <= {"matchLabels"}
    return selector.get("matchLabels", {}).items() <= labels.items()


def matches(peer, party):
    """Whether a NetworkPolicy peer includes a party, which is an outside address or a pod."""
    if "ipBlock" in peer:
        return "address" in party and party["address"] in ipaddress.ip_network(peer["ipBlock"]["cidr"])
    if "address" in party or not selects(peer.get("podSelector", {}), party["labels"]):
        return False
    if "namespaceSelector" in peer:
        return selects(peer["namespaceSelector"], party.get("namespace", {}))
    return "namespace" not in party


def allows(policies, direction, own, other, port):
    applying = [
        p for p in policies if direction in p["policyTypes"] and matches({"podSelector": p["podSelector"]}, own)
    ]
    side = {"Ingress": "from", "Egress": "to"}[direction]
    return not applying or any(
        (not rule.get(side) or any(matches(peer, other) for peer in rule[side]))
        and (not rule.get("ports") or any(allowed["port"] == port for allowed in rule["ports"]))
        for policy in applying
        for rule in policy.get(direction.lower()) or []
    )


@pytest.mark.parametrize("stage", STAGES)
def test_network_policies_allow_only_these_connections(rendered, stage):
    manifests = rendered[stage]
    policies = [manifest["spec"] for (kind, _), manifest in manifests.items() if kind == "NetworkPolicy"]
    consoles = ["console"] if stage == "staging" else []
    kinds = {"node": "StatefulSet"} | dict.fromkeys(["shield", "operator-helios", *consoles], "Deployment")
    own = {
        name: {"labels": manifests[kind, f"arqonbus-{name}"]["spec"]["template"]["metadata"]["labels"]}
        for name, kind in kinds.items()
    }
    parties = own | {
        "outside": {"address": ipaddress.ip_address("192.0.2.1")},
        "neighbour": {"labels": {}},
        "other-release": {"labels": own["node"]["labels"] | {"app.kubernetes.io/instance": "other"}},
        "other-namespace": {"labels": own["node"]["labels"], "namespace": {}},
        "administration": {"labels": {}, "namespace": {"arqonbus/access": "administration"}},
        "monitoring": {"labels": {}, "namespace": {"arqonbus/access": "monitoring"}},
    }
    allowed = {
        (source, target, port)
        for source in parties
        for target in parties
        for port in (443, 3000, 7700, 7701, 7705, 7710, 7715, 7720, 9092)
        if (source in own or target in own)
        and allows(policies, "Egress", parties[source], parties[target], port)
        and allows(policies, "Ingress", parties[target], parties[source], port)
    }
    assert allowed == {
        *((client, "shield", 7710) for client in parties.keys() - own.keys()),
        *((client, "node", 7700) for client in ("shield", "operator-helios", "administration", *consoles)),
        *((client, "node", 7705) for client in ("administration", *consoles)),
        ("node", "node", 7701),
        *(("monitoring", target, 7720) for target in own.keys() - consoles),
    }
    assert all(allows(policies, "Egress", pod, parties["other-namespace"], 53) for pod in own.values())


def test_workflows_and_scripts_pass_lint():
    run("actionlint", cwd=REPOSITORY)
    run("actionlint", "examples/search/workflow.yml", cwd=REPOSITORY)
    run("shellcheck", "--external-sources", *SCRIPTS.iterdir(), cwd=REPOSITORY)


def test_no_job_cancels_another_through_a_shared_concurrency_group():
    jobs = [job for workflow in WORKFLOWS.values() for job in workflow["jobs"].values()]
    groups = [job["concurrency"]["group"] for job in jobs if "concurrency" in job]
    assert len(set(groups)) == len(groups) > 0


def test_a_promotion_starts_every_workflow_that_checks_pull_requests():
    started = re.findall(r"gh workflow run (\w+)", json.dumps(WORKFLOWS["promote"]["jobs"]))
    assert set(started) == {name for name, workflow in WORKFLOWS.items() if "pull_request" in workflow[True]}
    assert all("workflow_dispatch" in WORKFLOWS[name][True] for name in started)


def test_pull_requests_get_no_secret_and_no_runner_in_the_cluster():
    for workflow in WORKFLOWS.values():
        triggers = workflow[True].keys()  # YAML 1.1 reads the key `on` as true.
        assert triggers <= {"pull_request", "push", "schedule", "workflow_dispatch"}
        for job in workflow["jobs"].values():
            if "secrets." in json.dumps(job) or "self-hosted" in job["runs-on"]:
                conditions = job["if"].split(" && ")
                assert "github.ref == 'refs/heads/main'" in conditions and "||" not in job["if"]
                assert "pull_request" not in triggers or "github.event_name != 'pull_request'" in conditions
            assert not [step for step in job["steps"] if "${{" in step.get("run", "")]


@pytest.fixture(scope="module")
def sandbox(tmp_path_factory):
    with Sandbox(tmp_path_factory.mktemp("environments")) as sandbox:
        sandbox.start()
        check_out(sandbox.directory)
        sandbox.run("kubectl", "create", *(f"--filename={stage}/namespace.yaml" for stage in STAGES))
        yield sandbox


def test_terraform_module(sandbox):
    sandbox.run("tofu", "fmt", "-check", "-recursive", "deploy/terraform")
    assert " 0 failed" in sandbox.run("tofu", "-chdir=deploy/terraform/modules/environment", "test", "-no-color")


def test_terraform_root_installs_production(sandbox):
    # conda-forge's terraform-provider-helm, in the same prefix as tofu. OpenTofu looks under its own registry's name.
    (provider,) = (Path(shutil.which("tofu")).parents[1] / "plugins").glob("*/hashicorp")
    plugins = sandbox.directory / "plugins/registry.opentofu.org"
    shutil.copytree(provider, plugins / "hashicorp", copy_function=os.symlink)
    variables = {"stage": "production", "node_count": "7", "image_repository": "own/arqonbus", "image_digest": DIGEST}
    env = {f"TF_VAR_{name}": value for name, value in variables.items()}
    env["KUBE_CONFIG_PATH"] = sandbox.environment["KUBECONFIG"]
    tofu = ["tofu", "-chdir=deploy/terraform"]
    sandbox.run(*tofu, "init", f"-plugin-dir={plugins.parent}")
    operator = sandbox.directory / "production/operators/helios.yaml"
    replace(operator, '"0.3.0"', '"0.3.1"')
    refusal = sandbox.run(*tofu, "apply", "-auto-approve", "-no-color", env=env, fails=True)
    assert "Not approved for production: helios@0.3.1" in refusal
    replace(operator, '"0.3.1"', '"0.3.0"')
    sandbox.run(*tofu, "apply", "-auto-approve", env=env)
    kubectl = ["kubectl", "--namespace", "arqonbus-production"]
    installed = sandbox.run(*kubectl, "get", "statefulset,deployment", "--output=jsonpath={..spec.replicas} {..image}")
    assert installed.startswith("7 ") and f"own/arqonbus@{DIGEST}" in installed and "helios-operator@" in installed
    sandbox.run(*tofu, "destroy", "-auto-approve", env=env)
    # No garbage collector runs.
    sandbox.run(*kubectl, "delete", "replicasets,controllerrevisions,pods", "--all")


def run_job(release, workflow, job, inputs=None):
    """Runs the steps of a workflow's job that call a script, with the job's variables."""
    workflow = WORKFLOWS[workflow]
    context = {"secrets.ARQON_TOKEN": release.admin_token}
    for name, declared in (workflow[True]["workflow_dispatch"] or {}).get("inputs", {}).items():
        context[f"inputs.{name}"] = (inputs or {}).get(name) or declared["default"]
    job = workflow["jobs"][job]
    for step in job["steps"]:
        if step.get("run", "").startswith("deploy/scripts/"):
            variables = job.get("env", {}) | step.get("env", {})
            env = {name: context[re.fullmatch(r"\$\{\{ (.*) \}\}", value)[1]] for name, value in variables.items()}
            print(f"$ {step['run']}\n{release.sandbox.run('sh', '-ec', step['run'], env=env)}")


def prepare(sandbox, stage, operators):
    release = Release(sandbox, f"arqonbus-{stage}")
    release.issue_certificates(render(sandbox.directory, stage))
    for name, version in operators:
        release.create_operator_secret(name, version)
    return release


@pytest.fixture(scope="module")
def staging(sandbox):
    replace(sandbox.directory / "staging/operators/helios.yaml", '"0.3.0"', '"0.4.0"')
    release = prepare(sandbox, "staging", [("helios", "0.4.0"), ("genesis", "1.0.0")])
    run_job(release, "deploy", "check")
    run_job(release, "deploy", "staging")
    return release


def test_genesis_runs_in_staging_through_a_shield(staging):
    image = base64.b64encode((REPOSITORY / "examples/assets/checkerboard-00.png").read_bytes()).decode()
    job = json.dumps({"imageData": image, "width": 109, "height": 91})
    shield = f"--server=wss://arqonbus-shield.{staging.domain}:7710"
    assert json.loads(staging.arqon("publish", "genesis.jobs", "--wait", shield, input=job))["seed"]["cell_px"] == 34


def test_terraform_quotas_are_valid_manifests(sandbox, staging):
    tofu = ["tofu", "-chdir=deploy/terraform/modules/environment"]
    quotas = '{ default = { partitions = 77, stored_bytes = "3GiB" } }'
    sandbox.run(
        *tofu, "apply", "-auto-approve", "-var=stage=staging", "-var=image_repository=a", f"-var=quotas={quotas}"
    )
    (sandbox.directory / "quotas").mkdir()
    sandbox.write(
        "quotas/default.yaml", json.loads(sandbox.run(*tofu, "output", "-json", "quota_manifests"))["default"]
    )
    plan = staging.arqon("apply", "-f", "quotas", "--dry-run")
    assert "77" in plan and "3GiB" in plan


def fetch(release, url, token, ca, *options):
    """Requests a URL with a bearer token and a CA, each given as a reference to a key of a Secret."""
    token, ca = (base64.b64decode(release.get("secret", r["name"])["data"][r["key"]]).decode() for r in (token, ca))
    curl = ["curl", "--silent", "--show-error", "--fail-with-body", "--cacert", release.sandbox.write("fetch.crt", ca)]
    return release.sandbox.run(*curl, "--oauth2-bearer", token, *options, url)


def test_service_monitors_reach_every_component(staging):
    monitors = staging.get("servicemonitors")["items"]
    assert len(monitors) == 4
    for monitor in monitors:
        (endpoint,) = monitor["spec"]["endpoints"]
        labels = ",".join(map("=".join, monitor["spec"]["selector"]["matchLabels"].items()))
        (service,) = staging.get("services", f"--selector={labels}")["items"]
        (port,) = (port["port"] for port in service["spec"]["ports"] if port["name"] == endpoint["port"])
        labels = ",".join(map("=".join, service["spec"]["selector"].items()))
        address = staging.get("pods", f"--selector={labels}")["items"][0]["status"]["podIP"]
        tls, token = endpoint["tlsConfig"], endpoint["authorization"]["credentials"]
        url = f"{endpoint['scheme']}://{tls['serverName']}:{port}/metrics"
        assert "arqon_" in fetch(staging, url, token, tls["ca"]["secret"], "--connect-to", f"::{address}:")


def backlog(release):
    """Reads the backlog as KEDA would."""
    (trigger,) = release.get("scaledobject", "arqonbus-operator-helios")["spec"]["triggers"]
    references = release.get("triggerauthentication", trigger["authenticationRef"]["name"])["spec"]["secretTargetRef"]
    secrets = {reference.pop("parameter"): reference for reference in references}
    return json.loads(fetch(release, trigger["metadata"]["url"], **secrets))[trigger["metadata"]["valueLocation"]]


def versions_of_results(release):
    results = release.arqon("consume", "helios.results", "--from=earliest", "--stop-at-end", "--json")
    return sorted(json.loads(line)["cause"]["operator_version"] for line in results.splitlines())


def test_a_version_goes_from_staging_to_production(sandbox, staging):
    production = prepare(sandbox, "production", [("helios", "0.3.0"), ("helios", "0.4.0")])
    run_job(production, "deploy", "production")
    assert len(production.ready()) == 5
    production.arqon("publish", "helios.jobs", "--wait", input=HEAT_JOB)
    assert "the limit is 10000" in production.arqon("publish", "helios.jobs", input='{"steps": 20000}', fails=True)

    # The new version is started by hand, and is the only worker.
    production.kubectl("scale", "deployment", "arqonbus-operator-helios", "--replicas=0")
    eventually(lambda: not production.pods("operator"))
    production.arqon("publish", "helios.jobs", input=HEAT_JOB * 3)
    token = production.operator_token("helios", "0.4.0")
    config = sandbox.write("unapproved.toml", 'version = "0.4.0"\nstage = "production"\n')
    env = production.environment | {"ARQON_TOKEN": token}
    sandbox.spawn("unapproved", "helios-operator", "--config", config, env=env)
    eventually(lambda: "NOT_APPROVED" in (sandbox.directory / "unapproved.log").read_text())

    staging.arqon("publish", "helios.jobs", "--wait", input=HEAT_JOB * 20)
    run_job(staging, "promote", "promote", {"operator": "helios", "slo_latency": "1m"})
    record = yaml.safe_load((sandbox.directory / "production/bus/operators/helios@0.4.0.yaml").read_text())["spec"]
    assert record["stage"] == "production" and record["load_test"]["cluster"] == "staging"
    assert (backlog(production), versions_of_results(production)) == (3, ["0.3.0"])

    nodes = production.uids()
    run_job(production, "deploy", "production")
    production.kubectl("scale", "deployment", "arqonbus-operator-helios", "--replicas=1")
    eventually(lambda: production.ready("operator") and backlog(production) == 0)
    assert versions_of_results(production) == ["0.3.0", "0.4.0", "0.4.0", "0.4.0"]
    assert production.uids() == nodes
