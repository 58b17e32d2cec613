"""The exceptions."""

from typing import Any, ClassVar, Literal


class Error(Exception):
    """An error of the engine. Each kind has a subclass of the same name."""

    kind: ClassVar[str] = ""
    retryable: bool
    """True if a retry can succeed, and can't apply a write twice."""
    details: dict[str, Any]

    def __init__(self, message: str, retryable: bool = False, details: dict[str, Any] | None = None) -> None:
        super().__init__(message)
        self.retryable = retryable
        self.details = details or {}

    def __init_subclass__(cls) -> None:
        if cls.__module__ == __name__:
            cls.kind = cls.__name__

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), self.args, vars(self)

    @property
    def outcome(self) -> Literal["none", "unknown"] | None:
        """After a write, "none" if nothing was written and "unknown" if it may have been. None after a read."""
        return self.details.get("outcome")


class NotFound(Error):
    """The store does not exist, or `if_version` names an absent key."""


class AlreadyExists(Error):
    """`if_absent` has found the key, or someone else holds the lock."""


class Conflict(Error):
    """The key has another version than `if_version`, or the lock is lost."""


class Invalid(Error):
    """An argument or the configuration is wrong, or the store lacks the operation."""


class PermissionDenied(Error):
    """A policy denies the call."""


class Unavailable(Error):
    """The store is full or closed, the cluster has no majority, or the database is down."""


class Timeout(Error):
    """The call took too long, or a watch saw no change in time."""


class RateLimited(Error):
    """Too many calls run at the same time."""


class Canceled(Error):
    """The engine has closed, or the lock was released."""


class Internal(Error):
    """The data is damaged, or the engine has a bug."""


_KINDS = {error.kind: error for error in Error.__subclasses__()}


def error_of_kind(kind: str, message: str, retryable: bool, details: dict[str, Any]) -> Error:
    return _KINDS.get(kind, Error)(message, retryable, details)
