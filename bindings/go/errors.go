package plimsoll

// #include <plimsoll.h>
import "C"

import (
	"context"
	"errors"
)

// Kind is the kind of an [Error]. Test for one with [errors.Is].
type Kind string

const (
	ErrNotFound         Kind = "NotFound"         // The key or store does not exist.
	ErrAlreadyExists    Kind = "AlreadyExists"    // The key is present, or someone else holds the lock.
	ErrInvalid          Kind = "Invalid"          // An argument or the configuration is wrong.
	ErrPermissionDenied Kind = "PermissionDenied" // A policy denies the operation.
	ErrUnavailable      Kind = "Unavailable"      // The store is full or closed, or has no quorum.
	ErrInternal         Kind = "Internal"         // Plimsoll has a bug, or the data is corrupted.
	ErrCanceled         Kind = "Canceled"         // The context is canceled, or the engine has closed.
	ErrConflict         Kind = "Conflict"         // The key has another version, or the lock is lost.
	ErrTimeout          Kind = "Timeout"          // A deadline of the store or the context has passed.
	ErrRateLimited      Kind = "RateLimited"      // There are too many operations at the same time.
)

func (k Kind) Error() string { return string(k) }

// Outcome is the effect of a failed write. It is empty for a read.
type Outcome string

const (
	OutcomeNone    Outcome = "none"    // The write changed nothing.
	OutcomeUnknown Outcome = "unknown" // The write may have taken effect, or may still do so.
)

// Error is the error of a call. Get it with [errors.As].
type Error struct {
	Kind    Kind
	Message string
	Outcome Outcome
	// Retryable reports whether a retry can succeed, and cannot apply a write twice.
	Retryable bool
	// Details has members such as "reason", "version" or "index". Numbers are of type json.Number.
	Details map[string]any

	cause error
}

func (e *Error) Error() string { return "plimsoll: " + string(e.Kind) + ": " + e.Message }

// Is reports whether target is the kind of the error.
func (e *Error) Is(target error) bool { return target == error(e.Kind) }

// Unwrap returns the error of the context or of encoding/json that has caused this one, or nil.
func (e *Error) Unwrap() error { return e.cause }

func takeError(failure failure) *Error {
	defer free(failure)
	err := &Error{
		Kind:      Kind(C.GoString(failure.kind_name)),
		Message:   C.GoString(failure.message),
		Retryable: bool(failure.retryable),
	}
	switch failure.outcome {
	case C.PLIMSOLL_OUTCOME_NONE:
		err.Outcome = OutcomeNone
	case C.PLIMSOLL_OUTCOME_UNKNOWN:
		err.Outcome = OutcomeUnknown
	}
	// The details are always a JSON object.
	_ = unmarshal([]byte(C.GoString(failure.details)), &err.Details)
	return err
}

// endedBy names the end of a context as the cause.
func (e *Error) endedBy(ctx context.Context) *Error {
	e.Kind, e.cause, e.Message = ErrCanceled, ctx.Err(), ctx.Err().Error()
	if errors.Is(e.cause, context.DeadlineExceeded) {
		e.Kind, e.Retryable = ErrTimeout, e.Outcome != OutcomeUnknown
	}
	return e
}
