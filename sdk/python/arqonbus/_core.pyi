"""The compiled extension that wraps the Rust client. Internal to this package.

Nothing here holds the GIL while waiting, and Rust threads never acquire it.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, ClassVar, Generic, TypeAlias, TypeVar, final, overload

from .client.reports import JobProgress
from .hardware.rigs import BudgetFields, StopFields
from .values.event import Cause, JobOutcome

_T = TypeVar("_T")
_T_co = TypeVar("_T_co", covariant=True)

PROFILE: str

@final
class AdminCall:
    def __new__(cls, client: Client, target: dict[str, object], request: str) -> AdminCall: ...
    def wait(self, seconds: float) -> str | None: ...
    def score(self, function: Callable[[str], float | str | None]) -> None: ...
    def take_warnings(self) -> list[str]: ...

@final
class Pending(Generic[_T_co]):
    """A lazy operation. It runs once, when `wait` or `start` is called."""

    def wait(self, timeout: float | None = None) -> _T_co:
        """Blocks until done, or raises `TimedOut` after `timeout` seconds.

        In the main thread, an exception from a signal handler ends the wait within 20 ms. Under gevent, only the
        calling greenlet blocks.
        """
    def without_effects(self) -> Pending[_T_co]:
        """The same operation for a replayed job: it fails if it would change the bus."""
    def start(self, mailbox: Mailbox, number: int) -> Outcome | None:
        """Starts in the background. An outcome that is not ready immediately goes to `mailbox` under `number`."""

@final
class Mailbox:
    """A queue of outcomes for an event loop, which polls its file descriptor."""

    def __new__(cls) -> Mailbox: ...
    def fileno(self) -> int: ...
    def ready(self, timeout: float | None = None, linger: float = 0.0) -> Pending[bool | None]:
        """For one thread: `True` once there are outcomes and `linger` seconds have passed, or `None` after `timeout`."""
    def take(self) -> list[tuple[int, Outcome]]: ...
    def cancel(self, number: int) -> None:
        """Cancels an unfinished operation."""

@final
class Outcome:
    def get(self) -> object:
        """Returns the operation's value, or raises its error."""

@final
class TokenCalls:
    """Token requests from Rust. A Python thread waits here and calls the application's token function."""

    def __new__(cls) -> TokenCalls: ...
    def wait(self) -> bool:
        """Blocks until a token is needed. Returns `False` once the client is dropped."""
    def succeed(self, token: str) -> None: ...
    def fail(self, reason: str) -> None: ...

def end_log() -> None: ...
def next_log_lines() -> tuple[list[tuple[int, str]], bool]:
    """Waits for log lines and returns them as (`logging` level, text), and whether `end_log` was called."""

def certificate_refusal(pem: bytes, now: int) -> str | None:
    """Why the certificates in `pem` are invalid at `now`, in Unix seconds, if they are."""

def after_fork() -> None:
    """Must be called in every forked child."""

def forked() -> Exception:
    """Returns the error for using a parent's object in a forked child."""

def sockets() -> dict[int, int]:
    """Maps this process's connection descriptors to inodes. A descriptor is still a connection if its inode
    matches.
    """

def prepare_finalization() -> None:
    """Stops other threads from running Python code below Rust frames. Call it last at exit."""

def flush_before_exit(timeout: float) -> bool:
    """Flushes and closes all producers. Returns `False` after a loss, which it reports. The caller must end the process."""

def fail_exit() -> None:
    """Makes the exit code 1, once the interpreter has shut down."""

def flush_on_sigterm() -> None:
    """Does the same before SIGTERM ends the process, unless the application handles or ignores that signal."""

def silence_before_exit() -> None:
    """Refuses new pulses, interrupts the others and waits for the hooks. The caller must end the process."""

def silence_on_signals() -> None:
    """Does the same before a signal's default action ends the process, if that has a worker of an exclusive queue."""

@final
class Silence:
    """A silence hook, for one worker or pulse."""

@final
class SilenceCalls:
    """The calls of a silence hook, which a Python thread answers."""

    def wait(self) -> bool:
        """Blocks until the next call. Returns `False` once the hook is no longer needed."""
    def begin(self) -> bool:
        """Whether to run the hook now. Drops the call if it has timed out, or its pulse has lost the rig."""
    def end(self, error: str | None) -> None: ...

def silence_channel() -> tuple[Silence, SilenceCalls]: ...
def connect(
    servers: str,
    *,
    token: str | None = None,
    token_file: str | None = None,
    token_calls: TokenCalls | None = None,
    ca: bytes | None = None,
    ca_file: str | None = None,
    client_name: str | None = None,
    request_timeout: float | None = None,
    wait: float = 0.0,
    compression: str | None = None,
) -> Pending[Client]: ...

@final
class Client:
    def delete_key(self, topic: str, tombstone: NewEvent) -> Pending[list[Receipt]]: ...
    def describe_topic(self, topic: str) -> Pending[Topic]: ...
    def create_topic(
        self,
        topic: str,
        partitions: int,
        replication: int | None,
        retention: float | None,
        retention_size: int | None,
        attempts_max: int | None,
        exclusive: bool,
        results_topic: str | None,
        local_retention: float | None,
        local_retention_size: int | None,
        keep_key_order: bool,
        compression: str | None,
        partitioner: str | None,
        compaction: list[float | None] | None,
        max_message_size: int | None,
        states_retention: bool,
    ) -> Pending[Topic]: ...
    def offset_at(self, topic: str, partition: int, start: Start) -> Pending[int]: ...
    def renew_token(self, token: str) -> Pending[None]: ...
    def producer(self, topic: str) -> Pending[Producer]: ...
    def consumer(
        self,
        topic: str,
        start: Start,
        *,
        partitions: Sequence[int] | None = None,
        stop_at_end: bool = False,
        references: bool = False,
    ) -> Pending[Consumer]: ...
    def group_consumer(
        self,
        topic: str,
        group: str,
        start: Start,
        *,
        session: float | None = None,
        commit_interval: float | None = 5.0,
        references: bool = False,
    ) -> Pending[GroupConsumer]: ...
    def worker(
        self,
        topic: str,
        *,
        group: str | None = None,
        name: str | None = None,
        operator_id: str | None = None,
        parallelism: int = 4,
        lease: float | None = None,
        replays: str = "no",
        replay_safe: bool = False,
        instance: str | None = None,
        labels: Sequence[str] = (),
        silence: Silence | None = None,
        operator_limits: tuple[int, float] = ...,
    ) -> Pending[Worker]:
        """Opens a worker.

        Without `group` it joins `default_group`, or else `default`, and warns if that is an additional group of the
        queue. With `keeps_slots`, a settled job holds its slot until `Job.release` is called. On an exclusive queue,
        `instance` is the default for `name`. `operator_limits` are the registered `max_runs` and `max_energy_joules`.
        """
    def check_worker(self, topic: str, group: str) -> Pending[None]:
        """Raises `AccessDenied` unless the token may lease the jobs and publish their results."""
    def job(self, topic: str, partition: int, offset: int, time_ms: int = 0) -> JobHandle: ...
    def require_steps(self, topic: str) -> Pending[None]:
        """Raises unless the cluster can store steps."""
    def register_operator(
        self,
        operator_id: str,
        operator_type: str,
        *,
        version: str,
        stage: str,
        hardware_profile: str,
        supported_schemas: Sequence[str] = (),
        capabilities: Sequence[str] = (),
        max_parallel_jobs: int = 4,
        max_energy_joules: float = 0.0,
        max_runs: int = 0,
        instance: str = "",
        host: str = "",
        app: str = "",
        app_queues: Sequence[tuple[str, str]] = (),
        app_topics: str = "",
        task_options: Sequence[str] = ...,
        steps: Sequence[tuple[str, str, bool]] = ...,
    ) -> Pending[Presence]:
        """Registers the operator and sends heartbeats for the lifetime of the `Presence`."""

Start: TypeAlias = str | int
"""`earliest`, `latest`, a position string, an offset, or `@` followed by ms since the Unix epoch."""

@final
class Packed:
    """JSON that does not fit in a record, with its arrays as bytes."""

    def __new__(cls, encoded: bytes) -> Packed: ...
    def __getnewargs__(self) -> tuple[bytes]: ...
    def __eq__(self, other: object, /) -> bool: ...
    __hash__: ClassVar[None]  # type: ignore[assignment]
    def json(self) -> bytes: ...

def pack(text: bytes, marker: str, parts: Sequence[tuple[str, Sequence[int], Any]]) -> bytes | Packed: ...
def unpack(payload: bytes | Packed, marker: str) -> tuple[bytes, list[tuple[str, list[int], Any]]] | None: ...

@final
class NewEvent:
    """An event to publish. It is validated when sent."""

    def __new__(
        cls,
        payload: bytes | Packed,
        *,
        schema: str = "",
        key: bytes = b"",
        headers: Mapping[str, str] | None = None,
        event_type: str | None = None,
        traceparent: str = "",
        event_id: bytes | None = None,
        delay: float | None = None,
        due_ms: int | None = None,
        time_to_live: float | None = None,
        expires_ms: int | None = None,
        priority: int | None = None,
        job_id: str | None = None,
        in_order: bool = False,
        artifacts: Sequence[str] = (),
        outcome: str | None = None,
        calibration: str | None = None,
        instrument: str | None = None,
        commit: str | None = None,
        needs: Sequence[str] | None = None,
        fairness_key: str | None = None,
        content: str | None = None,
        tombstone: bool | None = None,
    ) -> NewEvent: ...
    def pinned_to(self, app_version: str) -> NewEvent:
        """A copy that is pinned to this version of an app."""
    def with_parent(self, job: Event) -> NewEvent:
        """A copy that records `job` as its parent, for `arqon trace`."""
    @property
    def payload(self) -> bytes:
        """The encoded payload."""
    @property
    def schema(self) -> str:
        """The schema name with its version, or empty."""
    @property
    def key(self) -> bytes:
        """The partitioning key, or empty."""
    @property
    def headers(self) -> dict[str, str]: ...
    def as_event(self, topic: str) -> Event:
        """The event as a consumer of `topic` would read it, for tests without a bus."""

@final
class Producer:
    def submit(self, job: NewEvent) -> Pending[Receipt]:
        """Like `publish`, but the topic must be a queue."""
    def first_invalid(self, jobs: list[NewEvent]) -> Pending[tuple[int, Outcome] | None]:
        """The index of the first job that exceeds a limit, and an outcome that raises its error. Sends nothing."""
    def publish(self, event: NewEvent) -> Pending[Receipt]: ...
    def publish_many(self, events: Sequence[bytes | NewEvent]) -> Pending[list[Receipt]]:
        """Publishes in order. Once every write has finished, raises the error of the first one that failed."""
    def send(self, event: NewEvent) -> Pending[Delivery]:
        """Waits only for buffer space, not for the receipt."""
    def flush(self) -> Pending[None]: ...
    def close(self, grace: float) -> Pending[int]:
        """Returns the number of events not confirmed as written."""

def settled() -> Pending[bool]:
    """Waits for the producers that were dropped without being closed. Returns whether their events are written."""

@final
class Delivery:
    def receipt(self) -> Pending[Receipt]:
        """Waits for the receipt. May be called repeatedly."""

@final
class Receipt:
    """The location of a stored event or job result."""

    def __new__(cls, topic: str, partition: int, offset: int, time_ms: int, duplicate: bool) -> Receipt: ...
    @property
    def topic(self) -> str:
        """The topic that stores the event."""
    @property
    def partition(self) -> int:
        """The partition, counted from 0."""
    @property
    def offset(self) -> int:
        """-1 if another attempt's result is stored and its offset is unknown."""
    @property
    def time_ms(self) -> int:
        """When the broker appended the event, in milliseconds since the Unix epoch."""
    @property
    def duplicate(self) -> bool:
        """Whether it was already stored: a resent event, a job with the same id, or another result of the job."""

@final
class Event:
    """An event read from a topic."""

    @property
    def topic(self) -> str:
        """The topic that the event was read from."""
    @property
    def partition(self) -> int:
        """The partition, counted from 0."""
    @property
    def offset(self) -> int:
        """The position in the partition."""
    @property
    def time_ms(self) -> int:
        """When the broker appended the event, in milliseconds since the Unix epoch."""
    @property
    def id(self) -> bytes:
        """A UUID, as 16 bytes."""
    @property
    def schema(self) -> str:
        """The schema name with its version, or empty."""
    @property
    def key(self) -> bytes:
        """The partitioning key, or empty."""
    @property
    def payload(self) -> bytes:
        """The raw bytes, which `text`, `json` and `array` decode."""
    @property
    def headers(self) -> dict[str, str]:
        """A copy of the headers."""
    @property
    def _content(self) -> bytes | Packed:
        """The payload as it has arrived."""
    def _header(self, name: str) -> str | None: ...
    @property
    def _given_id(self) -> str | None:
        """As JSON: the payload's `job_id`, or else the submitted id."""
    @property
    def _calls(self) -> str | None:
        """For a result: the header that lists its job's side calls, which `headers` omits."""
    @property
    def traceparent(self) -> str:
        """The W3C trace context, or empty."""
    @property
    def event_type(self) -> str:
        """The protocol's event type, in lower case."""
    @property
    def job_id(self) -> str | None:
        """For a job: the `job_id` it was submitted with."""
    @property
    def cause(self) -> Cause | None:
        """For a result or a circuit's output: the source event, as recorded by the Spine."""
    @property
    def operator_version(self) -> str | None:
        """For a result: the version of the registered operator that produced it."""
    @property
    def calibration(self) -> str | None:
        """For a result: the calibration that it was measured with, as its operator states."""
    @property
    def instrument(self) -> str | None:
        """For a result: the serial number of the instrument."""
    @property
    def commit(self) -> str | None:
        """For a result: the commit of the operator's code."""
    @property
    def outcome(self) -> JobOutcome | None:
        """For a result: how its job ended. `None` for other events."""
    @property
    def job_error(self) -> str | None:
        """For a result: why its job failed."""
    @property
    def artifacts(self) -> list[str]:
        """The names of the artifacts attached to a job or result."""
    @property
    def is_cancelled(self) -> bool:
        """For a result: whether its job was cancelled."""
    @property
    def is_tombstone(self) -> bool:
        """Whether the payload is null, which in a compacted topic deletes the key. An empty payload is a value."""
    def text(self) -> str:
        """Decodes the payload as UTF-8. Raises `UnicodeDecodeError` for other bytes."""
    @overload
    def json(self, kind: None = None, /, *, raw: bool = False) -> Any: ...
    @overload
    def json(self, kind: type[_T], /, *, raw: bool = False) -> _T:
        """Parses the payload; with `kind`, into that type, such as a dataclass or a list of them.

        With `raw`, an object such as `{"$bytes": "AP8="}` stays a dict.

        Raises `Invalid`, naming the field, if the payload does not match the type.
        """
    def array(self) -> Any:
        """Returns the payload as a new numpy array with its original dtype and shape.

        Raises `Invalid` if the payload is not an array.
        """

@final
class Consumer:
    """Waiting (`ready`) is separate from receiving (`take`), so a cancelled wait loses no event.

    The other readers follow the same pattern.
    """

    def take(self) -> Event | None:
        """Returns a buffered event without blocking."""
    def ready(self, timeout: float | None = None) -> Pending[bool | None]:
        """Waits until there is something to take. `False`: no more events. `None`: timed out."""
    def position(self) -> str: ...
    def close(self) -> Pending[None]: ...

@final
class GroupConsumer:
    def take(self) -> Event | tuple[str, list[int]] | None:
        """An event, or `assigned`, `revoked` or `lost` with partitions."""
    def ready(self, timeout: float | None = None) -> Pending[bool | None]: ...
    def commit(self) -> Pending[None]: ...
    def seek(self, partition: int, offset: int) -> Pending[None]: ...
    def position(self) -> Pending[str]: ...
    def close(self) -> Pending[None]: ...

def write_stream(
    client: Client,
    topic: str,
    stream: str,
    *,
    schema: str = "",
    headers: Mapping[str, str] = ...,
    resumes: bool = False,
) -> Pending[StreamWriter]: ...

@final
class StreamWriter:
    @property
    def next_number(self) -> int: ...
    def write(self, chunk: bytes) -> Pending[int]: ...
    def skip_to(self, number: int) -> Pending[None]: ...
    def flush(self) -> Pending[None]: ...
    def end(self, error: str | None = None) -> Pending[None]: ...
    def close(self) -> Pending[None]:
        """Flushes queued chunks and leaves the stream open."""

def read_streams(
    client: Client, topic: str, start: Start | None, *, stream: str | None = None, stop_at_end: bool = False
) -> Pending[StreamReader]: ...

@final
class StreamReader:
    def take(self) -> tuple[str, tuple[object, ...]] | None:
        """`start`, `chunk`, `gap` or `end`, and the fields of the class in `streams.py`."""
    def ready(self, timeout: float | None = None) -> Pending[bool | None]: ...
    def close(self) -> Pending[None]: ...

def pause_queue(client: Client, topic: str, group: str | None, paused: bool) -> Pending[None]: ...
def dead_letters(client: Client, topic: str, limit: int | None, references: bool) -> Pending[list[Event]]: ...
def handle_dead_letters(
    client: Client, topic: str, letters: list[Event], retry: bool, refire: bool
) -> Pending[int]: ...
def budget(
    client: Client, topic: str, runs: float | None, joules: float | None, seconds: float | None, reset: bool
) -> Pending[BudgetFields]: ...
def acknowledge_pulses(client: Client, topic: str, through: int, reason: str) -> Pending[BudgetFields]: ...
def stop_operator(client: Client, operator_type: str, now: bool, reason: str) -> Pending[StopFields]: ...
def resume_operator(client: Client, operator_type: str) -> Pending[bool]: ...
def put_artifact(client: Client, jobs_topic: str, file: str) -> Pending[str]:
    """Uploads a file and returns the artifact's name."""

def find_artifact(client: Client, jobs_topic: str, digest: bytes) -> Pending[str | None]:
    """Finds an artifact uploaded in the last few hours by its SHA-256."""

def get_artifact(client: Client, artifact: str, file: str) -> Pending[None]: ...
def read_artifact(client: Client, artifact: str) -> Pending[bytes]: ...
def write_artifact(client: Client, jobs_topic: str) -> Pending[ArtifactWriter]: ...

@final
class ArtifactWriter:
    """The artifact exists only after `finish`. An interrupted `write` aborts the upload."""

    def write(self, piece: bytes) -> Pending[None]: ...
    def finish(self) -> Pending[str]: ...

@final
class Worker:
    """Any number of threads may wait for jobs concurrently."""

    def take(self) -> Job | None:
        """Takes a job if that needs no request. Otherwise call `ready`."""
    def ready(self, timeout: float | None = None, count_max: int = 1) -> Pending[bool | None]:
        """Retries through outages. If the bus rejects the worker, the error is raised in every waiter."""
    def stop(self) -> None:
        """Stops leasing jobs. `ready` returns `False`, and running jobs continue."""
    def close(self, grace: float, is_orderly: bool) -> Pending[int]:
        """Stops, waits up to `grace` for running jobs, and requeues the rest. Returns the number requeued.

        Unless the stop `is_orderly`, each uses an attempt.
        """

@final
class Job:
    """A leased job, whose lease is renewed automatically. Any thread may settle it, once.

    An interrupted call to settle it continues in the background.
    """

    @property
    def event(self) -> Event: ...
    @property
    def attempt(self) -> int: ...
    @property
    def replay(self) -> tuple[str, str, bool] | None:
        """The replay's id, its results topic, and whether external side effects are allowed."""
    @property
    def results_topic(self) -> str: ...
    @property
    def is_lost(self) -> bool:
        """Another worker may have the job."""
    @property
    def is_settled(self) -> bool: ...
    def complete(self, result: NewEvent, results_topic: str | None = None) -> Pending[Receipt]:
        """Publishes the single result and acks the job. After any error except `LeaseLost`, it is still leased."""
    def fire(
        self, worst_case: Cost, repeatable: bool, silence: Silence | None
    ) -> Pending[Pulse | tuple[str, str, float | None]]:
        """Returns the pulse, or the message, code and retry delay of the refusal."""
    def ack(self) -> Pending[None]: ...
    def fail(self, reason: str) -> Pending[None]:
        """Fails this attempt. The job is retried with increasing backoff."""
    def retry(self, delay: float, reason: str) -> Pending[None]: ...
    def postpone(self, delay: float) -> Pending[None]: ...
    def progress(self, done: int, total: int, message: str) -> None:
        """A `total` of 0 means unknown."""
    def log(self, text: str) -> None: ...

Cost: TypeAlias = tuple[int, float, float]
"""Runs, joules and seconds."""

@final
class Pulse:
    """Permission to use the hardware. Dropping it confirms nothing."""

    @property
    def interruption(self) -> str | None:
        """Why the hardware must be silenced. Reads the clock itself, until `leave`."""
    @property
    def holds_rig(self) -> bool: ...
    @property
    def has_hook(self) -> bool: ...
    def interrupted(self, timeout: float) -> Pending[None]:
        """Waits for an interruption or `leave`, for up to `timeout` seconds."""
    def enter(self) -> None:
        """From now on, the hardware may be on."""
    def leave(self, used: Cost | None, failure: str | None) -> Pending[str | None]:
        """Ends the pulse, whether or not the caller waits for the result, which is the error of the pulse's own hook.

        Without `used`, the worst case stays spent. `failure` is why the block may have left the hardware on.
        """
    def abandon(self) -> None: ...

def ack_all(jobs: Sequence[Job]) -> Pending[list[int]]:
    """Returns the indexes of the jobs whose lease was lost."""

@final
class JobHandle:
    @property
    def location(self) -> tuple[str, int, int]: ...
    def log(self, follow: bool, replay_id: str) -> Pending[JobLog]: ...
    def events(self, after: str | None) -> JobEvents: ...
    def answer(self, json: bytes) -> Pending[str]:
        """Returns the subject for which the answer is stored."""
    def describe(self) -> Pending[_Fields]: ...
    def steps(self, with_values: bool) -> Pending[_Fields]: ...
    def cancel(self, reason: str) -> Pending[bool]: ...
    def pipeline(self) -> Pending[_Fields]: ...
    def cancel_pipeline(self, reason: str) -> Pending[tuple[int, int, int, str | None]]:
        """Returns the counts of cancelled, shared and skipped jobs, and why one was skipped."""
    def result(self) -> Pending[Event | str]:
        """Waits for the result, through any handovers. Returns `settled` or `gone` if there is none."""
    def sweep_result(self) -> Pending[tuple[Event | str, str | None]]:
        """The same, with the operator version of the job's own result."""
    def own_result(self) -> Pending[Event | str]:
        """Waits for the job's own result, which may be a handover."""
    def follow(self, result: Event | None, timeout: float) -> Pending[tuple[JobHandle, Event | str | None]]:
        """Follows the handovers of a job that has ended. Returns the last step, and how it ends within `timeout`."""

@final
class History:
    """The jobs of one partition, with their results."""

    @staticmethod
    def open(client: Client, topic: str, partition: int, since_ms: int, until_ms: int | None) -> Pending[History]: ...
    @staticmethod
    def steps(client: Client, topic: str, partition: int, jobs: list[int]) -> Pending[dict[int, _Fields]]:
        """The recorded steps of those of the jobs that have any. Large values are not loaded."""
    @staticmethod
    def json_text(payload: bytes, headers: dict[str, str]) -> str | None:
        """The payload, if it is JSON that needs no conversion."""
    def next(self, follows: bool) -> Pending[dict[str, list[Any]] | None]:
        """The next columns. An input or result is JSON text, or an `Event` that still has to be converted."""

@final
class JobLog:
    def next(self) -> Pending[tuple[str, JobProgress | None, int, str, str, int] | None]:
        """Returns the fields of the next `JobReport`."""

@final
class JobEvents:
    def next(self, timeout: float | None) -> Pending[list[tuple[str, str, Any]] | None]:
        """Returns the kind, id and content of the events that have arrived: none after the end, `None` at the timeout."""

def create_question_queue(client: Client, topic: str, partitions: int, schema: str) -> Pending[None]: ...
def set_answer_schema(client: Client, topic: str, schema: str) -> Pending[None]: ...
def open_questions(client: Client, topic: str) -> Pending[list[tuple[int, Event]]]:
    """Returns the original offset and the record of each, oldest first."""

_Fields: TypeAlias = dict[str, Any]
"""The fields of a `JobState`, `ListedJob`, `Schedule` or `QueueSettings`, or of a filter or change."""

def list_jobs(
    client: Client, topic: str, filter: _Fields, limit: int, cursor: str | None
) -> Pending[tuple[list[_Fields], str | None, str | None, int]]: ...
def job_by_id(client: Client, topic: str, job_id: str) -> Pending[JobHandle | None]: ...
def failed_jobs(client: Client, topic: str, filter: _Fields, refire: bool) -> Pending[FailedJobs]: ...
def may_have_fired(client: Client, topic: str, ends: list[Event]) -> Pending[list[bool]]: ...

@final
class FailedJobs:
    @staticmethod
    def unfinished(
        client: Client, topic: str, partition: int, jobs: list[int], refire: bool
    ) -> Pending[FailedJobs]: ...
    @staticmethod
    def of_pipeline(client: Client, job: JobHandle, refire: bool) -> Pending[FailedJobs]: ...
    @property
    def skipped(self) -> tuple[int, str | None]: ...
    @property
    def count(self) -> int: ...
    @property
    def may_have_fired(self) -> int: ...
    @property
    def filter_error(self) -> str | None: ...
    def pins(self) -> Pending[dict[str, int]]: ...
    def retry(self, live: bool, rerun_steps: str = "safe") -> Pending[int]: ...

def submit_join(
    client: Client,
    topic: str,
    jobs: list[NewEvent],
    then: str,
    follow_up: NewEvent,
    id: str | None,
    timeout: float | None,
) -> Pending[tuple[list[JobHandle], JobHandle]]: ...

@final
class JoinedOutcomes:
    def __new__(cls, client: Client, follow_up: Event, is_replayed: bool) -> JoinedOutcomes: ...
    def next(self) -> Pending[tuple[JobHandle, Event | str | None] | None]:
        """Returns the next job with what its `result` returns, or with `None` if it has not ended."""

def queue_settings(client: Client, topic: str) -> Pending[_Fields]: ...
def configure_queue(client: Client, topic: str, change: _Fields) -> Pending[_Fields]: ...
def declare_queue(
    client: Client,
    topic: str,
    change: _Fields | None = None,
    *,
    app: str | None = None,
    settings: str | None = None,
    cron: str | None = None,
    is_reserved: bool | None = None,
) -> Pending[Topic]: ...
def resolve_payload(client: Client, event: Event) -> Pending[Event]: ...
def set_schedule(
    client: Client, name: str, topic: str, job: NewEvent, cron: str, zone: str | None, overlap: str, catch_up: str
) -> Pending[_Fields]: ...
def schedules(client: Client) -> Pending[list[_Fields]]: ...
def pause_schedule(client: Client, name: str, paused: bool) -> Pending[_Fields]: ...
def delete_schedule(client: Client, name: str) -> Pending[None]: ...

@final
class Submitter:
    """Submits jobs in order and awaits their results, until it is dropped."""

    def __new__(cls, client: Client, producer: Producer, mailbox: Mailbox) -> Submitter: ...
    def submit(self, number: int, job: NewEvent, retry_of: tuple[str, int, int] | None) -> None:
        """The mailbox gets what `JobHandle.sweep_result` returns, and the run's partition and offset if it existed."""
    def flush(self) -> None:
        """Passes the submitted jobs to the producer now, instead of within 5 ms."""
    @property
    def has_stored_only_new_jobs(self) -> bool:
        """Whether all jobs so far are stored, and none was a duplicate."""
    def stored(self, timeout: float) -> Pending[int]:
        """Waits while jobs are being stored, up to `timeout` without progress. Returns how many are unconfirmed.

        If none is, raises the error of a job that was rejected.
        """
    def handles(self) -> Pending[list[JobHandle]]:
        """Waits until all jobs submitted so far are stored, and returns those that have not ended."""

@final
class Presence:
    """A registered operator. Rust sends its heartbeats, independently of the GIL."""

    @property
    def failure_count(self) -> int: ...
    @property
    def instance(self) -> str:
        """Identifies this process. Use it as the `name` of its workers."""
    def set_waits_for(self, amounts: str) -> None: ...
    def count_jobs_of(self, worker: Worker) -> None:
        """Also reports the jobs that the application holds from this worker as running."""
    def leave(self) -> Pending[None]:
        """Notifies the bus that this operator takes no more jobs. Waits at most 1.5 s."""

HandlerSettings: TypeAlias = tuple[str, float, float, float, str]
"""A schema, and its handler's timeout, first and longest backoff, and result schema."""

@final
class Executor:
    """Serves queues until it is stopped. It runs in Rust, so it works even while other code holds the GIL.

    On the first SIGINT or SIGTERM, or `stop`, it stops leasing. Running jobs have the drain time of their queue, and the
    rest are requeued. After a signal listed in `exit_on`, the process then has 5 s to end before it is made to exit with
    code 0. A second such signal requeues all jobs and exits immediately.

    A job gets an error result at its timeout. If its handler keeps running, its slot is lost, or with `exits_when_stuck`
    the executor stops, and the process exits with code 1.
    """

    def __new__(cls, client: Client, shared_slot_count: int | None, exits_when_stuck: bool) -> Executor: ...
    def lane(self, stall_reason: str | None = None) -> Lane:
        """With a `stall_reason`, calls that are not taken for 2 s return to their queue, and that is logged."""
    def serve(
        self,
        topic: str,
        presence: Presence,
        lane: Lane,
        *,
        group: str,
        parallelism: int,
        lease: float,
        replays: str,
        labels: Sequence[str],
        schemas: Sequence[str],
        handler: HandlerSettings,
        other_handlers: Sequence[HandlerSettings],
        batch_size: int,
        linger: float,
        drain: float,
        provenance: tuple[str | None, str | None, str | None],
        silence: Silence | None,
        in_turns: bool,
    ) -> Pending[Queue]:
        """A queue `in_turns` leases only in `Queue.take_turn`."""
    def first_wanted(self, queues: Sequence[Queue]) -> Pending[int | None]:
        """Waits for a queue with a free slot and probably a job, and returns its index. `None` once it is stopping."""
    def fileno(self) -> int:
        """For `signal.set_wakeup_fd`. Signals come here only while Python has handlers for them."""
    def exit_on(self, signals: Sequence[int]) -> None:
        """Names the signals that may force the process to exit: those without a handler of the application."""
    def stop(self) -> None: ...
    def end_drain(self) -> None:
        """Stops, and requeues the running jobs now."""
    @property
    def is_stopping(self) -> bool: ...
    @property
    def is_stuck(self) -> bool:
        """Whether a stuck handler has stopped it."""
    @property
    def fatal_error(self) -> BaseException | None:
        """The error, if the bus has rejected the worker permanently."""
    def closed(self) -> Pending[None]:
        """Waits until it has stopped, holds no jobs, and has silenced its hardware."""
    def next_probe(self) -> Pending[bool]:
        """As `closed`, which gives `False`. After `True`, call it again, to show that no stuck handler holds the GIL."""
    def finish(self) -> Pending[None]:
        """Stops, waits as `closed`, and deregisters its operators."""
    def disarm(self) -> None:
        """Cancels any forced exit, so that the process keeps running."""

@final
class Queue:
    """A queue that an executor serves."""

    @property
    def not_approved(self) -> str | None: ...
    @property
    def live_jobs(self) -> str:
        """`ALL`, `CANARY`, `DRAINING`, `NOT_PROMOTED` or `RETIRED`; `UNSPECIFIED` until a server has reported it."""
    @property
    def is_stopping(self) -> bool: ...
    @property
    def is_overdue(self) -> bool:
        """Whether it is stopping, and its running jobs have had their time."""
    def hold_requeue(self) -> None:
        """An overdue queue requeues its jobs once each hold is released, or after 5 s."""
    def release_requeue(self) -> None: ...
    @property
    def has_demand(self) -> bool:
        """In turns: whether it has a free slot and a job. It is briefly false whenever that is checked again."""
    @property
    def is_demand_confirmed(self) -> bool:
        """False if the worker only has to look, as after its start."""
    def take_turn(self) -> Pending[Call | None]:
        """Leases the jobs of one call, and does not wait for any."""
    def put_back(self) -> Pending[None]:
        """Returns the leased jobs that no call has."""
    def stop(self) -> Pending[None]:
        """Begins its drain at once. Resolves after that, when an operator without other queues has left."""

@final
class Lane:
    """The calls for a pool of threads or an event loop, from all queues in the order in which they got their slots."""

    def take(self) -> Call | None: ...
    def ready(self, timeout: float | None = None) -> Pending[bool | None]:
        """Waits for a call. `False` once the executor is stopping, and `None` after the timeout."""

@final
class Call:
    """One call of a handler. Its timeout runs, and it has a slot, until `finish`."""

    @property
    def attempts(self) -> list[Attempt]: ...
    def finish(self, splits: bool, lane: Lane | None) -> Call | None:
        """Returns the next call: for a job of a batch that was split, or else from `lane`.

        The attempts that have not ended fail, or with `splits` go on alone.
        """

@final
class Attempt:
    """One attempt of a job. The methods from `conclude` on end it, and the executor settles it in the background."""

    @property
    def event(self) -> Event: ...
    @property
    def attempt(self) -> int: ...
    @property
    def is_last_attempt(self) -> bool: ...
    @property
    def replay(self) -> tuple[str, str, bool] | None: ...
    @property
    def is_lost(self) -> bool: ...
    @property
    def is_stopping(self) -> bool: ...
    def progress(self, done: int, total: int, message: str) -> None: ...
    def log(self, text: str) -> None: ...
    def item(self, json: bytes) -> None: ...
    def items_result(self) -> NewEvent | None:
        """`None` if the attempt has ended."""
    def fire(
        self, worst_case: Cost, repeatable: bool, silence: Silence | None
    ) -> Pending[Pulse | tuple[str, str, float | None]]: ...
    def steps(self) -> Steps: ...
    def set_calls(self, header: str) -> None: ...
    def publish(self, result: NewEvent) -> Pending[Receipt]:
        """Publishes the result, or resends the first one while its outcome is unknown.

        The receipt is a duplicate if a result is already stored. Raises `LeaseLost` once the attempt has ended.
        """
    def conclude(self, result: NewEvent) -> None: ...
    def fail(self, message: str, headers: dict[str, str] | None = None) -> None: ...
    def retry(self, delay: float | None, reason: str) -> None: ...
    def postpone(self, delay: float) -> None: ...
    def pause_queue(self, pause: float, reason: str | None) -> None:
        """Returns the job to the head of its queue, and leases no other in its place for `pause` seconds."""
    def stop(self) -> None:
        """Returns the job because the worker stops."""
    def discard(self) -> None:
        """For a job that already has its result."""

@final
class Steps:
    """The recorded steps and checkpoints of one attempt."""

    def call(
        self,
        name: str,
        replay_safe: bool,
        code: str,
        returns_nothing: bool,
        arguments: bytes,
        parent: bytes,
        after: bytes,
        site: tuple[str, int, int, bool, bool] | None,
    ) -> Pending[StepCall]: ...
    def checkpoint(self, value: NewEvent) -> Pending[None]: ...
    def restored(self) -> Pending[Event | None]: ...
    def check(self) -> None:
        """Raises if the job cannot go on."""

@final
class StepCall:
    """One call of a step. It either reuses its `stored` outcome, or starts and ends."""

    @property
    def idempotency_key(self) -> str: ...
    @property
    def scope(self) -> bytes:
        """The `parent` of the calls that it makes."""
    @property
    def stored(self) -> tuple[Event, bool] | None:
        """The outcome that it gets instead of running, and whether that is a failure."""
    def reuse(self) -> Pending[None]: ...
    def start(self) -> Pending[bool]:
        """Resolves to `False` if the function must not run, and the call returns nothing."""
    def end(self, is_failure: bool, value: NewEvent | None, problem: str) -> Pending[None]:
        """Without a value, `problem` says why there is none."""
    def close(self) -> None:
        """Interrupts the call."""

@final
class Topic:
    """A topic's settings, as `BusClient.create_topic` and `BusClient.describe_topic` return them."""

    @property
    def name(self) -> str:
        """The name within the tenant, such as `orders.jobs`."""
    @property
    def topic_class(self) -> str:
        """What the topic holds, such as `jobs` or `results`."""
    @property
    def _app_versions(self) -> list[str]:
        """Each `APP@VERSION` that gets the queue's new jobs."""
    @property
    def answer_schema(self) -> str | None:
        """For a queue of questions: the JSON Schema of their answers."""
    @property
    def _task(self) -> tuple[str, str, str]:
        """The app that has claimed the queue, and the settings (JSON) and cron expression that its task has set."""
    @property
    def _is_reserved(self) -> bool | None:
        """Whether that app was the first user of the queue. `None` until a task has recorded it."""
    @property
    def partitioner(self) -> str:
        """The hash that maps keys to partitions: `xxh3`, or Kafka's `murmur2`."""
    @property
    def compact(self) -> bool:
        """Whether the topic is compacted. Only then does it have the next three settings, which are in seconds."""
    @property
    def compaction_delay(self) -> float | None:
        """In seconds; see `BusClient.create_topic`. `None` unless the topic is compacted."""
    @property
    def compaction_lag(self) -> float | None:
        """In seconds; see `BusClient.create_topic`. `None` unless the topic is compacted."""
    @property
    def tombstone_retention(self) -> float | None:
        """For how many seconds a tombstone is kept. `None` unless the topic is compacted."""
    @property
    def max_message_size(self) -> int | None:
        """The topic's own size limit in bytes, or `None` if it has the default."""
    @property
    def compression(self) -> str:
        """The codec of producers that do not choose their own."""
    @property
    def partition_count(self) -> int:
        """The number of partitions when the topic was described."""
    @property
    def replication(self) -> int:
        """The number of replicas of each partition."""
    @property
    def results_topic(self) -> str:
        """For a queue: the topic that stores its results."""
    @property
    def attempts_max(self) -> int:
        """For a queue: how many attempts a job gets before it is dead-lettered."""
    @property
    def exclusive(self) -> bool:
        """For a queue: whether it leases one job at a time, as hardware needs."""
    @property
    def format(self) -> int:
        """The cluster's format version, which determines the features that it supports."""
