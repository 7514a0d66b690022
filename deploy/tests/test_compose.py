"""The Compose file and the manual's commands, with a real Docker engine. The tests run in order, on one cluster."""

import json
import resource
import shutil

import pytest
from box.docker import Docker
from load import Load
from namespaces import eventually
from package_builds import REPOSITORY, commands

NODES = ["node-1", "node-2", "node-3"]
CLIENT = ["docker", "compose", "run", "--rm", "-T", "arqon"]


@pytest.fixture(scope="module")
def docker(tmp_path_factory):
    with Docker(tmp_path_factory.mktemp("compose")) as docker:
        docker.start()
        docker.build("arqonbus:previous", is_previous=True)
        docker.build("arqonbus:current")
        project = shutil.copytree(REPOSITORY / "deploy/compose", docker.directory / "deploy/compose")
        # A container cannot exceed this machine's limit.
        file_count = min(65536, resource.getrlimit(resource.RLIMIT_NOFILE)[1])
        file = project / "compose.yaml"
        file.write_text(file.read_text().replace("nofile: 65536", f"nofile: {file_count}"))
        docker.shell("mkdir -p .docker/cli-plugins; ln -s $(command -v docker-compose) .docker/cli-plugins")
        docker.environment |= {"COMPOSE_FILE": str(file), "ARQON_INIT_OPTIONS": "--kafka"}
        yield docker


def compose(docker, *arguments, **options):
    return docker.run("docker", "compose", *arguments, **options)


def test_the_manual_starts_the_last_release_and_upgrades_it_under_load(docker):
    docker.environment["ARQON_IMAGE"] = "arqonbus:previous"
    assert docker.shell(commands("packages.md", "Compose")).endswith("\nhello\n")
    servers = {"direct": "node-1:7700,node-2:7700,node-3:7700", "shield": "wss://shield:7710"}
    with Load(docker, CLIENT, "upgraded.events").publishing(servers):
        docker.shell(commands("packages.md", "Upgrade with Compose").replace("NEW", "current"))
        docker.environment["ARQON_IMAGE"] = "arqonbus:current"
        docker.run(*CLIENT, "cluster", "finish-upgrade")
    running = map(json.loads, compose(docker, "ps", "--format=json", *NODES, "shield", "console").splitlines())
    assert [container["Image"] for container in running] == ["arqonbus:current"] * 5


def test_events_survive_a_kill_and_a_restart(docker):
    compose(docker, "kill")
    compose(docker, "down")
    compose(docker, "up", "--wait")
    assert docker.run(*CLIENT, "consume", "demo.events", "--from=earliest", "--stop-at-end") == "hello\n"


def test_the_console_and_kafka_clients_are_served(docker):
    docker.shell("docker compose cp node-1:/etc/arqonbus/ca.pem .")
    token = compose(docker, "run", "--rm", "--entrypoint=cat", "arqon", "/etc/arqonbus/admin.token").strip()
    url = "http://localhost:7715/api/v1/topics/demo.events/events"
    assert "hello" in docker.run("curl", "--silent", "--fail", "--oauth2-bearer", token, url)
    template = "--format={{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}"
    for node in NODES:
        docker.shell(f"echo $(docker inspect '{template}' arqonbus-{node}-1) {node} >>/etc/hosts")
    tls = "-X security.protocol=SASL_SSL -X ssl.ca.location=ca.pem"
    sasl = f"-X sasl.mechanism=PLAIN -X sasl.username=token -X sasl.password={token}"
    assert docker.shell(f"kcat -b node-1:9092 {tls} {sasl} -C -t demo.events -e -q") == "hello\n"


def test_the_shield_and_the_console_see_no_data_or_keys_of_the_nodes(docker):
    def readable(service):
        listing = "find /etc/arqonbus /var/lib/arqonbus -type f -readable || :"
        return compose(docker, "exec", "-T", service, "sh", "-c", listing).split()

    assert {"/etc/arqonbus/node/key.pem", "/var/lib/arqonbus/identity"} <= set(readable("node-1"))
    assert not [path for path in readable("shield") if path.startswith(("/etc/arqonbus/node/", "/var/"))]
    assert readable("console") == ["/etc/arqonbus/ca.pem"]


def test_a_worker_as_the_first_process_leaves_no_zombies(docker):
    docker.run(*CLIENT, "topic", "create", "orphans.jobs")
    work = ["work", "orphans.jobs", "--group=g", "--exec", "(true &); tr a-z A-Z"]
    compose(docker, "run", "--detach", "--name=worker", "arqon", *work)
    assert docker.run(*CLIENT, "publish", "orphans.jobs", "--wait", input="job\n" * 20) == "JOB\n" * 20
    eventually(lambda: ") Z " not in docker.run("docker", "exec", "worker", "sh", "-c", "cat /proc/[0-9]*/stat || :"))
    docker.run("docker", "stop", "worker")
    assert docker.run("docker", "wait", "worker") == "0\n"
