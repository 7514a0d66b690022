"""The clusters, topics and groups of a MirrorMaker configuration."""

import os
import re
from pathlib import Path

# MirrorMaker's defaults.
EXCLUDED = {"topics": r"mm2.*\.internal, .*\.replica, __.*", "groups": "console-consumer-.*, connect-.*, __.*"}
INTERNAL_TOPICS = r"__.*, mm2.*\.internal, .*\.checkpoints\.internal, heartbeats"


class MirrorConfig:
    def __init__(self, file: Path) -> None:
        text = re.sub(r"\\\n[ \t]*", "", file.read_text())
        pairs = re.findall(r"^[ \t]*([^#!\s=:][^\s=:]*)[ \t]*[=:]?(.*)", text, re.MULTILINE)
        self.properties: dict[str, str] = {name: re.sub(r"\\(.)", r"\1", value.strip()) for name, value in pairs}
        flows = [re.fullmatch(r"([\w-]+)->([\w-]+)\.enabled", name) for name in self.properties]
        enabled = [flow for flow in flows if flow and self.get(flow[0]).lower() == "true"]
        if len(enabled) != 1:
            raise ValueError(f"{file} enables {len(enabled)} directions; set SOURCE->TARGET.enabled=true for one")
        self.source, self.target = enabled[0].groups()

    def get(self, name: str, default: str = "") -> str:
        def variable(match: re.Match[str]) -> str:
            if not os.environ.get(match[1]):
                raise ValueError(f"{name} needs the environment variable {match[1]}")
            return os.environ[match[1]]

        return re.sub(r"\$\{env:(\w+)}", variable, self.properties.get(name, default))

    def of_flow(self, name: str, default: str) -> str:
        return self.get(f"{self.source}->{self.target}.{name}", self.get(name, default))

    def selects(self, kind: str, name: str) -> bool:
        """`kind` is "topics" or "groups"."""
        heartbeats = rf"(({self.source}|{self.target})\.)+heartbeats"
        if kind == "topics" and matches(f"{INTERNAL_TOPICS}, {heartbeats}", name):
            return False
        excluded = self.of_flow(f"{kind}.exclude", EXCLUDED[kind])
        return matches(self.of_flow(kind, ".*"), name) and not matches(excluded, name)

    def connection(self, cluster: str) -> dict[str, str]:
        """The settings for librdkafka."""
        shared = "bootstrap.servers", "security.protocol", "sasl.mechanism"
        settings = {name: value for name in shared if (value := self.get(f"{cluster}.{name}"))}
        login = re.findall(r'(username|password)="([^"]*)"', self.get(f"{cluster}.sasl.jaas.config"))
        settings |= {f"sasl.{name}": value for name, value in login}
        prefix = f"librdkafka.{cluster}."
        return settings | {it.removeprefix(prefix): self.get(it) for it in self.properties if it.startswith(prefix)}


def matches(patterns: str, name: str) -> bool:
    return any(re.fullmatch(pattern.strip(), name) for pattern in patterns.split(","))
