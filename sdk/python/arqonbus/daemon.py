"""Runs a handler as a daemon, with the configuration file and the ready line of the Rust daemons.

    def create_handler(config: daemon.Config) -> daemon.Handler:
        return lambda bus, job: {"current": job.payload["voltage"] / config.settings["ohms"]}

    daemon.main("resistor", create_handler, job_schema=Path("job.schema.json"), settings_schema=SETTINGS)

A handler that drives hardware is a callable object, which may have two more methods:

- `silence()` is the gateway's silence hook (`SubscribeOptions.silence`);
- `self_test()` is a generator of `Check`s for `--self-test`.

Creating the handler must not touch the device, because another gateway may be using it.

Install `arqonbus[daemon]` for the dependencies of this module.
"""

from __future__ import annotations

import argparse
import copy
import json
import logging
import math
import signal
import sys
import tomllib
from collections.abc import Callable, Generator, Mapping
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, replace
from importlib.metadata import version
from pathlib import Path
from typing import TYPE_CHECKING, Any

from jsonschema import Draft202012Validator
from jsonschema.exceptions import best_match

from .bus.sync import BusClient
from .errors import BusError, Invalid
from .monitoring.admin_port import Access, AdminPort
from .runtime.platform import require_unix
from .values.event import new_event, parse_duration
from .worker.job import JobMessage
from .worker.operator import PROVENANCE_KEYS, Handler, OperatorOptions, SubscribeOptions

if TYPE_CHECKING:
    from .monitoring.metrics import Metrics

__all__ = ["Check", "Config", "Handler", "Schema", "load", "main", "run"]

VALUE_LENGTH_MAX = 60
"""An error shows this much of a value."""

_TEXT = {"type": "string", "minLength": 1}
_DURATION = {"type": ["integer", "string"], "minimum": 0}
COMMON_KEYS = {
    "servers": {"type": "array", "items": _TEXT},
    **dict.fromkeys(("ca_file", "token_file", "operator_id", "version", "app", "jobs_topic", "group"), _TEXT),
    **dict.fromkeys(PROVENANCE_KEYS, _TEXT),
    # Checked separately, so that no error shows it.
    "token": {},
    "stage": _TEXT | {"default": "staging"},
    "parallelism": {"type": "integer", "minimum": 1, "maximum": 1_000, "default": 1},
    # Short, because hardware stays idle for this long after its gateway dies.
    "lease_ms": _DURATION | {"default": 10_000},
    "drain_ms": _DURATION | {"default": 20_000},
    "replays": {"enum": ["no", "also", "only"], "default": "also"},
    **dict.fromkeys(("admin_listen", "admin_token_file", "admin_certificate_file", "admin_key_file"), _TEXT),
    **{key: {"type": "boolean"} for key in ("admin_tls", "dev")},
}
KEY_DEPENDENCIES = (
    ("admin_certificate_file", "admin_key_file"),
    ("admin_key_file", "admin_certificate_file"),
    ("admin_tls", "admin_certificate_file"),
    ("admin_certificate_file", "admin_listen"),
    ("admin_token_file", "admin_listen"),
)
SELF_TEST_WARNING = "A self-test drives the device, without budgets or emergency stops. Stop its gateways first."


class Schema:
    """A JSON Schema for an object, from a file or a dict."""

    def __init__(self, schema: Path | Mapping[str, Any]) -> None:
        self._schema = json.loads(schema.read_text()) if isinstance(schema, Path) else dict(schema)
        self._validator = Draft202012Validator(self._schema)

    def check(self, document: dict[str, Any], name: str = "payload") -> None:
        """Validates `document` and fills in the defaults of its `properties`, in place.

        Raises `Invalid` with the field, its value and the limit. `name` stands for the whole document.
        """
        if (error := best_match(self._validator.iter_errors(document))) is not None:
            field, shown = error.json_path.removeprefix("$").removeprefix(".") or name, repr(error.instance)
            message = error.message
            if len(shown) > VALUE_LENGTH_MAX:
                message = message.replace(shown, f"{shown[:VALUE_LENGTH_MAX]}...")
            if error.validator in ("minItems", "maxItems", "minLength", "maxLength", "maxProperties"):
                message += f": its length is {len(error.instance)}, the limit is {error.validator_value}"
            elif error.validator == "oneOf" and (fields := _alternatives(error.validator_value)):
                message = f"needs exactly one of {', '.join(fields)}"
            raise Invalid(f"{field}: {message}", "INVALID", field=field)
        _normalized(document, self._schema, name)


def _alternatives(schemas: Any) -> list[str]:
    """The fields of a `oneOf` whose schemas only require fields. Empty for any other."""
    is_plain = all(isinstance(schema, dict) and schema.keys() == {"required"} for schema in schemas)
    return [" with ".join(schema["required"]) for schema in schemas] if is_plain else []


def _normalized(value: Any, schema: Any, field: str) -> Any:
    """Adds defaults and converts integers such as `5.0`. Rejects NaN, which passes every limit, and infinity."""
    schema = schema if isinstance(schema, dict) else {}
    if isinstance(value, float):
        if not math.isfinite(value):
            raise Invalid(f"{field}: {value} is not a finite number", "INVALID", field=field)
        return int(value) if schema.get("type") == "integer" else value
    if isinstance(value, list):
        return [_normalized(item, schema.get("items"), field) for item in value]
    if isinstance(value, dict):
        properties = schema.get("properties", {})
        for key, part in properties.items():
            if key not in value and isinstance(part, dict) and "default" in part:
                value[key] = copy.deepcopy(part["default"])
        value.update({key: _normalized(item, properties.get(key), key) for key, item in value.items()})
    return value


@dataclass(frozen=True)
class Config:
    """A daemon's configuration file."""

    operator_type: str
    common: Mapping[str, Any]
    """The keys of every daemon, which `docs/guides/rigs.md` explains. They include the token."""
    settings: dict[str, Any]
    """The table `[settings]`, with its defaults."""
    directory: Path
    """The directory of the file, against which relative paths are resolved."""

    @property
    def jobs_topic(self) -> str:
        """The queue to serve, by default `TYPE.jobs`."""
        return str(self.common.get("jobs_topic", f"{self.operator_type}.jobs"))

    def __repr__(self) -> str:
        return f"Config({self.operator_type!r}, settings={self.settings})"


def load(operator_type: str, path: Path | None, settings_schema: Mapping[str, Any] | None = None) -> Config:
    """Reads and checks the file; without one, all keys have their defaults. Raises `Invalid`.

    `settings_schema` is the JSON Schema of `[settings]`. Unknown keys are errors unless it allows them.
    """
    try:
        keys = {} if path is None else tomllib.loads(path.read_text())
    except (OSError, ValueError) as problem:
        raise Invalid(f"{path}: cannot be read: {problem}", "INVALID", field="config") from None
    keys.setdefault("settings", {})
    settings = {"type": "object", "additionalProperties": False, **(settings_schema or {})}
    Schema({"properties": COMMON_KEYS | {"settings": settings}, "additionalProperties": False}).check(keys, str(path))
    if "token" in keys and ("token_file" in keys or not isinstance(keys["token"], str)):
        raise Invalid("token: set either token, as a string, or token_file", "INVALID", field="token")
    for key, needed in KEY_DEPENDENCIES:
        if keys.get(key) and needed not in keys:
            raise Invalid(f"{key}: needs {needed}", "INVALID", field=key)
    for key in ("lease_ms", "drain_ms"):
        keys[key] = _milliseconds(key, keys[key])
    return Config(operator_type, keys, keys.pop("settings"), Path() if path is None else path.parent)


def _milliseconds(key: str, value: float | str) -> float:
    if not isinstance(value, str):
        return value
    if (duration := parse_duration(value)) is None:
        raise Invalid(f'{key}: {value!r} is not a duration such as "90s" or "1h 30m"', "INVALID", field=key)
    return 1_000 * duration


def _checked(handler: Handler, schema: Schema) -> Handler:
    def handle(bus: BusClient, job: JobMessage) -> object:
        try:
            schema.check(job.payload)
            result = handler(bus, job)
        except Invalid as problem:
            return new_event({"job_id": job.job_id, "error": str(problem)}, outcome="failed")
        return {"job_id": job.job_id, **result} if isinstance(result, dict) else result

    return handle


def _metrics() -> Metrics:
    try:
        from .monitoring.metrics import Metrics
    except ModuleNotFoundError as problem:
        raise Invalid(f"admin_listen: {problem}; install arqonbus[daemon]", "INVALID", field="admin_listen") from None
    return Metrics()


def run(
    config: Config,
    handler: Handler,
    *,
    job_schema: Path | Mapping[str, Any],
    hardware_profile: str = "cpu",
    exclusive: bool = False,
    replay_safe: bool = False,
) -> None:
    """Processes jobs until a signal stops it. Prints `{"ready": true, ...}` when it first takes jobs.

    `handler` gets only jobs that fit `job_schema`, with its defaults filled in. If it raises `Invalid`, the job fails
    with that message. A dict that it returns gets the `job_id`. With `exclusive`, any other queue is refused.
    `replay_safe` declares that `handler` has no external side effects unless `job.has_effects`.
    """
    keys, operator_type, topic = config.common, config.operator_type, config.jobs_topic
    operator_id, schema = keys.get("operator_id", operator_type), f"arqonbus.{operator_type}"
    files = {key: config.directory / keys[key] for key in ("token_file", "ca_file") if key in keys}
    options: OperatorOptions = {
        "version": keys.get("version") or version("arqonbus"),
        "stage": keys["stage"],
        "hardware_profile": hardware_profile,
        "supported_schemas": [f"{schema}.job.v1", f"{schema}.result.v1"],
        "resource_limits": {"max_parallel_jobs": keys["parallelism"]},
    }
    if "app" in keys:
        options["app"] = keys["app"]
    for key in PROVENANCE_KEYS:
        if key in keys:
            options[key] = keys[key]

    subscription: SubscribeOptions = {
        "schema": f"{schema}.job.v1",
        "group": keys.get("group", operator_type),
        "lease": keys["lease_ms"] / 1_000,
        "replays": keys["replays"],
    }
    if replay_safe:
        subscription["replay_safe"] = True
    if silence := getattr(handler, "silence", None):
        subscription["silence"] = silence
    handler = _checked(handler, Schema(job_schema))
    admin = AdminPort(Access(keys, config.directory), _metrics()) if "admin_listen" in keys else None

    def report_ready() -> None:
        # A closed pipe is no reason to stop.
        with suppress(OSError):
            print(json.dumps({"ready": True, "operator": operator_id, "admin": admin and admin.address}), flush=True)

    token = keys.get("token", files.get("token_file"))
    servers, name = keys.get("servers") or None, f"{operator_type}-operator"
    with ExitStack() as stack:
        if admin:
            stack.enter_context(admin)
        bus = stack.enter_context(BusClient.connect(servers, token=token, ca=files.get("ca_file"), name=name))
        if exclusive and not bus.describe_topic(topic).exclusive:
            advice = f"hardware needs a queue from `arqon topic create {topic} --exclusive`"
            raise Invalid(f"{topic} is not exclusive; {advice}", "INVALID", field="jobs_topic")
        bus.register_operator(operator_id, operator_type, **options)
        if admin:
            stack.enter_context(admin.metrics.watching(bus, topic))
            handler = admin.metrics.counted(handler)
        bus.subscribe(topic, handler, **subscription)
        bus.run_forever(drain=keys["drain_ms"] / 1_000, on_ready=report_ready)


@dataclass(frozen=True)
class Check:
    """One line of a self-test."""

    name: str
    passed: bool
    finding: str
    """What was observed."""
    remedy: str = ""
    """What to do. Shown only if the check has failed."""

    def __str__(self) -> str:
        remedy = f"; {self.remedy}" if self.remedy and not self.passed else ""
        return f"{'ok' if self.passed else 'FAIL':<6}{self.name}: " + " ".join(f"{self.finding}{remedy}".split())


def _self_test(handler: Handler) -> bool:
    """Prints the handler's checks, and returns whether it has some and all have passed."""
    self_test: Callable[[], Generator[Check]] | None = getattr(handler, "self_test", None)
    if self_test is None:
        raise Invalid("--self-test: this operator has none", "INVALID", field="self_test")
    require_unix("a self-test")
    print(SELF_TEST_WARNING, file=sys.stderr)
    # An exception lets the test's `finally` clauses switch the device off.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT):
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    outcomes = set()
    with closing(self_test()) as checks:
        for check in checks:
            print(check, flush=True)
            outcomes.add(check.passed)
    return outcomes == {True}


def main(
    operator_type: str,
    create_handler: Callable[[Config], Handler],
    *,
    job_schema: Path | Mapping[str, Any],
    settings_schema: Mapping[str, Any] | None = None,
    hardware_profile: str = "cpu",
    exclusive: bool = False,
    replay_safe: bool = False,
    description: str | None = None,
    program: str | None = None,
    defaults: Mapping[str, str] | None = None,
) -> None:
    """Parses `--config FILE` and `--self-test`, starts logging, and calls `load` and `run`.

    `program` is the command's name, by default `TYPE-operator`. `defaults` may set `operator_id` and `jobs_topic` for
    files that omit them. Exits with code 1 after a `BusError` or a failed self-test.
    """
    parser = argparse.ArgumentParser(program or f"{operator_type}-operator", description=description)
    explanation = "configuration file (TOML); without one, ARQON_SERVER and ARQON_TOKEN select the bus"
    parser.add_argument("--config", type=Path, metavar="FILE", help=explanation)
    explanation = f"check the device and exit; needs no bus. {SELF_TEST_WARNING}"
    parser.add_argument("--self-test", action="store_true", help=explanation if exclusive else argparse.SUPPRESS)
    arguments = parser.parse_args()
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(levelname)s %(message)s")
    try:
        config = load(operator_type, arguments.config, settings_schema)
        config = replace(config, common={**(defaults or {}), **config.common})
        handler = create_handler(config)
        if arguments.self_test:
            sys.exit(0 if _self_test(handler) else 1)
        run(
            config,
            handler,
            job_schema=job_schema,
            hardware_profile=hardware_profile,
            exclusive=exclusive,
            replay_safe=replay_safe,
        )
    except BusError as problem:
        sys.exit(f"{parser.prog}: {problem}")
