"""The Debian package and the manual's commands, on machines with a real systemd. The tests run in order, on one cluster."""

import shlex

import pytest
from box.systemd import SystemdMachines
from load import Load
from namespaces import eventually
from package_builds import build, commands, previous_release, run

HOSTS = ["bus1", "bus2", "bus3"]
CLIENT = ["sh", "-c", '. ./renewed/client.env && exec arqon "$@"', "arqon"]
READ = "consume demo.results --from earliest --limit 1"


@pytest.fixture(scope="module")
def machines(tmp_path_factory):
    with SystemdMachines(tmp_path_factory.mktemp("systemd")) as machines:
        tree, program = previous_release()
        options = ["--development", "--out", machines.directory / "previous", "deb"]
        run(tree / "deploy/packages/build", *options, ARQON_PROGRAM=program)
        build(machines.directory / "current", "deb")
        machines.start(HOSTS)
        yield machines


def install(machines, host, release):
    machines.shell(f"tar -C {release} -c . | ssh {host} 'rm -f *.deb; tar -x'")
    # Between releases, both packages may have the same version.
    machines.on(host, commands("install.md", "Install") + " --reinstall")


def main_pid(machines, host, unit):
    return machines.on(host, f"systemctl show --value --property MainPID arqonbus-{unit}").strip()


def test_the_installation_page_gives_a_result_and_renews_certificates(machines):
    for host in HOSTS:
        install(machines, host, "previous")
    machines.shell(commands("install.md", "Start"))
    assert "\nHELLO\n" in machines.shell(commands("install.md", "Run a job"))
    metrics = 'curl -fsS --cacert cluster/ca.pem -H "Authorization: Bearer $(cat cluster/metrics.token)"'
    for port in 7720, 7721:
        assert "arqon_" in machines.shell(f"{metrics} https://bus3:{port}/metrics")

    machines.shell(commands("install.md", "Renew"))
    for role, port in ("node", 7700), ("shield", 7710):
        served = f"openssl s_client -connect bus1:{port} 2>&1 | openssl x509"
        machines.shell(f"until cmp -s <({served}) renewed/hosts/bus1/{role}/certificate.pem; do sleep 0.1; done")
    assert machines.run(*CLIENT, *READ.split(), "--server=wss://bus2:7710") == "HELLO\n"


def test_the_last_release_is_upgraded_under_load(machines):
    servers = {"direct": "bus1:7700,bus2:7700,bus3:7700", "shield": "wss://bus1:7710,wss://bus2:7710"}
    with Load(machines, CLIENT, "upgraded.events").publishing(servers):
        for host in HOSTS:
            before = main_pid(machines, host, "node")
            install(machines, host, "current")
            assert main_pid(machines, host, "node") == before, "the package restarts nothing"
            eventually(
                lambda host=host: machines.succeeds(
                    "ssh", host, "arqon health --config /etc/arqonbus/node.toml --may-stop"
                )
            )
            machines.on(host, commands("upgrades.md", "Rolling restart"))
            assert main_pid(machines, host, "node") != before
        for host in HOSTS:
            machines.on(host, "systemctl restart arqonbus-shield")
        machines.run(*CLIENT, "cluster", "finish-upgrade")


def test_the_shield_cannot_read_the_data_or_keys_of_its_node(machines):
    def readable(unit):
        pid = main_pid(machines, "bus1", unit)
        enter = f"nsenter --target {pid} --mount --setuid $(stat -c %u /proc/{pid}) --setgid $(stat -c %g /proc/{pid})"
        return machines.on("bus1", f"{enter} find /etc/arqonbus /var/lib/arqonbus /run -type f -readable || :").split()

    assert {"/etc/arqonbus/node/key.pem", "/var/lib/arqonbus/identity"} <= set(readable("node"))
    seen = readable("shield")
    assert "/etc/arqonbus/shield.toml" in seen
    assert not [path for path in seen if "/node/" in path or path.startswith("/var/")]


def test_a_worker_in_a_unit_leaves_no_zombies(machines):
    machines.shell("tar -C renewed -c ca.pem admin.token | ssh bus1 tar -x")
    machines.run(*CLIENT, "topic", "create", "orphans.jobs")
    access = "--server bus1:7700 --ca /var/tmp/ca.pem --token-file /var/tmp/admin.token"
    script = shlex.quote("(true &); tr a-z A-Z")
    machines.on("bus1", f"systemd-run --unit worker arqon work orphans.jobs {access} --group g --exec {script}")
    assert machines.run(*CLIENT, "publish", "orphans.jobs", "--wait", input="job\n" * 20) == "JOB\n" * 20
    eventually(lambda: "Z" not in machines.on("bus1", "ps -A -o stat="))
    assert machines.on("bus1", "systemctl stop worker; systemctl show --value --property Result worker") == "success\n"


def test_the_units_return_after_a_crash_and_a_reboot(machines):
    before = main_pid(machines, "bus2", "node")
    machines.on("bus2", "systemctl kill --signal KILL arqonbus-node")
    eventually(lambda: main_pid(machines, "bus2", "node") not in ("0", before))
    for host in HOSTS:
        machines.succeeds("ssh", host, "systemctl poweroff")
    eventually(lambda: all(child.poll() is not None for child in machines.children))
    for host in HOSTS:
        machines.boot(host)
    eventually(lambda: machines.succeeds("arqon", "health", "--admin", "bus3:7721"))
    assert machines.run(*CLIENT, *READ.split(), "--server=wss://bus3:7710") == "HELLO\n"


def test_a_purge_stops_the_units_and_keeps_the_data(machines):
    machines.on("bus1", "dpkg --purge arqonbus; test ! -e /usr/bin/arqon; ! pgrep --exact arqon")
    assert machines.on("bus1", "stat -c %U /etc/arqonbus/node/key.pem /var/lib/arqonbus/identity") == "arqonbus\n" * 2
