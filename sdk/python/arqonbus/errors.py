"""Exceptions. Every message is one line that names what is at fault."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from ._core import Event
    from .values.event import JobOutcome

EXCEPTION_HEADER = "arqonbus-exception"
TRACEBACK_HEADER = "arqonbus-traceback"


class BusError(Exception):
    """Base class of ArqonBus errors."""

    code: str
    """A stable error code: the server's protocol code, such as `NOT_LEADER`, or a client code such as
    `UNREACHABLE`.
    """
    retryable: bool
    """Whether the same call may succeed later without intervention."""
    field: str
    """The argument or name at fault, or empty."""
    retry_after: float | None
    """Seconds that the server asks the client to wait before retrying."""

    def __init__(
        self,
        message: str,
        code: str = "",
        retryable: bool = False,
        field: str = "",
        retry_after: float | None = None,
    ) -> None:
        super().__init__(message)
        self.code, self.retryable, self.field, self.retry_after = code, retryable, field, retry_after


class Unavailable(BusError, ConnectionError):
    """No server answers, or the connection was lost."""


class TimedOut(BusError, TimeoutError):
    """The operation timed out."""


class UnknownOutcome(BusError):
    """Events may or may not have been written. An identical event resent soon by the same client is deduplicated."""


class Invalid(BusError, ValueError):
    """An argument is invalid."""


class NotFound(BusError, LookupError):
    """A topic, a partition or an operator that does not exist."""


class AccessDenied(BusError, PermissionError):
    """The token was rejected, or lacks the required permission."""


class QuotaExceeded(BusError):
    """The tenant is at a quota. `field` names it, and the message has its use and its limit."""


class LeaseLost(BusError):
    """The job is leased to another worker, or is already settled."""


class OffsetOutOfRange(BusError, LookupError):
    """The requested events are no longer retained, or do not exist yet."""


class TopicRecreated(BusError):
    """The topic was deleted and re-created under the same name."""


class Closed(BusError):
    """The client was closed."""


class Forked(BusError, RuntimeError):
    """The client was inherited through a fork. Connect again in the child process."""


class JobFailed(BusError):
    """The job's result reports a failure.

    `code` is `JOB_FAILED`, `CANCELLED`, or `EFFECT_UNKNOWN` if the job may have fired hardware and will not run again.
    """

    result: Event

    @property
    def outcome(self) -> JobOutcome | None:
        """`failed`, `cancelled`, `expired` or `dead-lettered`."""
        return self.result.outcome

    @property
    def exception_type(self) -> str | None:
        """The class of the handler's exception, such as `ValueError` or `json.decoder.JSONDecodeError`."""
        return self.result.headers.get(EXCEPTION_HEADER)

    @property
    def traceback(self) -> str | None:
        """The traceback in the operator. It is also a note of this exception, so Python prints it."""
        return self.result.headers.get(TRACEBACK_HEADER)


class NoResult(BusError):
    """The job ended without a result (`code` is `SETTLED`), or its result may no longer be retained (`GONE`)."""


class Restarted(BusError):
    """The job runs again, so the items that `stream` has yielded do not count. Call it again to get the new ones."""


class AlreadyAnswered(BusError):
    """The question has an answer, and the message says whose."""


_CLASSES: dict[str, type[BusError]] = {
    "UNREACHABLE": Unavailable,
    "CONNECTION_LOST": Unavailable,
    "TIMED_OUT": TimedOut,
    "UNKNOWN_OUTCOME": UnknownOutcome,
    "INVALID": Invalid,
    "VALIDATION_ERROR": Invalid,
    "TARGET_NOT_FOUND": NotFound,
    "AUTHENTICATION_FAILED": AccessDenied,
    "AUTHORIZATION_DENIED": AccessDenied,
    "QUOTA_EXCEEDED": QuotaExceeded,
    "LEASE_LOST": LeaseLost,
    "OFFSET_OUT_OF_RANGE": OffsetOutOfRange,
    "TOPIC_RECREATED": TopicRecreated,
    "CLOSED": Closed,
    "FORKED": Forked,
}


def error_of(message: str, code: str, retryable: bool, field: str, retry_after: float | None) -> BusError:
    """Builds the exception for an error code. Called by the Rust extension."""
    return _CLASSES.get(code, BusError)(message, code, retryable, field, retry_after)
