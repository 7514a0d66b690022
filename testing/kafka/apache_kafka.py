"""A cluster of Apache Kafka on loopback."""

import socket
import subprocess
from contextlib import ExitStack
from pathlib import Path

from brokers import java_with, wait_for_line

PROJECT = Path(__file__).with_name("apache")


def free_addresses(count):
    with ExitStack() as stack:
        listeners = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{listener.getsockname()[1]}" for listener in listeners]


class ApacheKafka(ExitStack):
    """Clients sign in at `bootstrap` with `token`, as they do with `Brokers`. `plain_bootstrap` has no SASL."""

    token = "secret"

    def start(self, directory, node_count=1, **settings):
        """`settings` are added to each broker's configuration, and written with `_` instead of `.`."""
        directory.mkdir(parents=True, exist_ok=True)
        self.java = [*java_with(PROJECT, directory), "-Xmx1g", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
        self.controller, *addresses = free_addresses(1 + 2 * node_count)
        self.addresses, self.plain_addresses = addresses[:node_count], addresses[node_count:]
        self.bootstrap, self.plain_bootstrap = ",".join(self.addresses), ",".join(self.plain_addresses)
        files = [directory / f"broker-{index + 1}.properties" for index in range(node_count)]
        for index, file in enumerate(files):
            config = self.config(index) | {"log_dirs": file.with_suffix("")} | settings
            file.write_text("".join(f"{name.replace('_', '.')}={value}\n" for name, value in config.items()))
        self.log = directory / "brokers.log"
        with self.log.open("w") as output:
            command = [*self.java, PROJECT / "Brokers.java", *files]
            self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=output, stderr=output)
        self.enter_context(self.process)
        self.callback(self.process.kill)
        wait_for_line(self.process, self.log, "all brokers are ready")
        return self

    def config(self, index):
        """Kafka's defaults, except for small internal topics. The first broker is also the controller."""
        listeners = f"CLIENT://{self.addresses[index]},PLAINTEXT://{self.plain_addresses[index]}"
        login = f'org.apache.kafka.common.security.plain.PlainLoginModule required user_token="{self.token}";'
        return {
            "node_id": index + 1,
            "process_roles": "broker" if index else "broker,controller",
            "listeners": listeners if index else f"{listeners},CONTROLLER://{self.controller}",
            "listener_security_protocol_map": "CLIENT:SASL_PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT",
            "listener_name_client_plain_sasl_jaas_config": login,
            "sasl_enabled_mechanisms": "PLAIN",
            "controller_listener_names": "CONTROLLER",
            "controller_quorum_voters": f"1@{self.controller}",
            # An overloaded machine must not fence a broker.
            "broker_session_timeout_ms": 90_000,
            "group_initial_rebalance_delay_ms": 0,
            "log_cleaner_dedupe_buffer_size": 8 << 20,
            "offsets_topic_num_partitions": 1,
            "offsets_topic_replication_factor": 1,
            "transaction_state_log_num_partitions": 1,
            "transaction_state_log_replication_factor": 1,
            "transaction_state_log_min_isr": 1,
        }
