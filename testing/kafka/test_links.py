"""Clients that reach all nodes, while two of the nodes do not reach each other."""

import secrets
import subprocess

from clients import Clients
from cluster import TIMEOUT, wait_until


def set_secrets(brokers, node, own, also_accepted):
    file = brokers.files[node - 1]
    lines = [line for line in file.read_text().splitlines() if not line.startswith("cluster_secret")]
    settings = [f'cluster_secret_file = "{own}"', f'cluster_secret_alternate_file = "{also_accepted}"']
    file.write_text("\n".join(settings + lines))


def cut_link(brokers):
    """Gives two nodes mismatched secrets, so that each connects only to the metadata leader. Returns the two."""
    for name in ["a", "b", "c"]:
        (brokers.directory / name).write_text(secrets.token_hex(32))
    for node in [1, 2, 3]:
        set_secrets(brokers, node, "a", "b")
    brokers.restart()
    near, far = {1, 2, 3} - {wait_until(lambda: brokers.arqon("cluster", "status")[1]["metadata_leader"], "a leader")}
    set_secrets(brokers, near, "a", "c")
    set_secrets(brokers, far, "b", "a")
    for node in [near, far]:
        with brokers.nodes[node - 1] as process:
            process.kill()
    for node in [near, far]:
        file = brokers.files[node - 1]
        brokers.nodes[node - 1] = brokers.spawn([brokers.program, "node", "--config", file], file.with_suffix(".log"))
    return near, far


def test_a_node_names_a_leader_that_only_its_peer_reaches(own_brokers, connect):
    brokers = own_brokers()
    connect(brokers).create("events")
    near, far = cut_link(brokers)
    [bridge] = {1, 2, 3} - {near, far}
    control = brokers.configs[bridge - 1]["listen"]["control"]

    def transfer(node):
        command = [brokers.program, "cluster", "transfer-leader", "events", f"--to={node}", f"--control={control}"]
        return subprocess.run(command, env=brokers.environment, timeout=TIMEOUT, check=False).returncode == 0

    def view_of(node):
        with Clients(brokers.addresses[node - 1], brokers.token) as kafka:
            metadata = kafka.admin.list_topics(timeout=TIMEOUT)
        if brokers.addresses[node - 1] in metadata.orig_broker_name:
            partition = metadata.topics["events"].partitions[0]
            return set(metadata.brokers), partition.leader, set(partition.isrs)

    # The near node last hears from the bridge, and never of its successor.
    wait_until(lambda: transfer(bridge), "the bridge to lead")
    wait_until(lambda: view_of(near) == ({1, 2, 3}, bridge, {1, 2, 3}), "all brokers to be listed")
    # The bridge steps down if its followers restart slowly. The near node may succeed it, and cannot reach the far one.
    wait_until(lambda: transfer(bridge) and transfer(far), "the far node to lead")
    wait_until(lambda: view_of(near) == ({1, 2, 3}, far, {far, bridge}), "the far node to be named as the leader")
    wait_until(lambda: view_of(bridge) == ({1, 2, 3}, far, {far, bridge}), "the near replica to be out of sync")

    brokers.nodes[far - 1].kill()
    survivors = {near, bridge}
    views = [(survivors, leader, survivors) for leader in survivors]
    wait_until(lambda: view_of(near) in views, "the dead node to be left out")
