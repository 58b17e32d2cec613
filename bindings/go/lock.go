package plimsoll

// #include <plimsoll.h>
import "C"

import (
	"context"
	"errors"
	"sync/atomic"
)

const locking = write | long

// Lock is a lock that renews itself until it is released or its engine is closed.
type Lock struct {
	engine *Engine
	handle handle[*C.plimsoll_lock_t]
	token  uint64
	// Why the lock has ended. It is set before the handle is retired.
	end atomic.Pointer[Error]
}

// Lock waits for a lock. It takes [TTL], [Wait], [ClockBound] and [KeepAfterCrash].
//
// The context limits only this call. If someone else still holds the lock at the end of [Wait], the
// error is [ErrAlreadyExists]. No error needs to be resolved: the engine removes what the attempt
// may have written.
func (s *Store) Lock(ctx context.Context, key string, options ...Option) (*Lock, error) {
	c := newCall(locking, options...)
	defer c.free()
	name := c.text("the key", key)
	var held *C.plimsoll_lock_t
	err := s.handle.run(ctx, c, func(store *C.plimsoll_store_t) failure {
		return C.plimsoll_lock(store, name, c.wait, c.options, &held)
	})
	if err != nil {
		return nil, err
	}
	lock := &Lock{engine: s.engine, token: uint64(C.plimsoll_lock_token(held))}
	lock.handle.object = held
	s.engine.adopt(lock)
	return lock, nil
}

// Token returns the fencing token. Each later holder of the key has a greater one.
func (l *Lock) Token() uint64 { return l.token }

// IsHeld reports whether the lock counts as held at this moment. Once false, it stays false.
func (l *Lock) IsHeld() (isHeld bool) {
	l.handle.use(func(lock *C.plimsoll_lock_t) { isHeld = bool(C.plimsoll_lock_is_held(lock)) })
	return isHeld
}

// Lost waits until the lock or the context ends, and returns why.
//
// For the lock, the detail "reason" is "expired" or "removed" ([ErrConflict]), or "released" or
// "closed" ([ErrCanceled]).
func (l *Lock) Lost(ctx context.Context) error {
	c := newCall(read | long)
	defer c.free()
	err := l.handle.run(ctx, c, func(lock *C.plimsoll_lock_t) failure {
		return C.plimsoll_lock_lost(lock, forever, c.options)
	})
	if end := l.end.Load(); end != nil {
		return end
	}
	return err
}

// Release releases the lock, and waits until its entry is deleted. It fails if the lock was lost
// before. Releasing again does no harm.
//
// The context ends only the wait, so a deferred release works even if its context is canceled.
func (l *Lock) Release(ctx context.Context) error {
	c := newCall(write | always)
	defer c.free()
	err := l.handle.run(ctx, c, func(lock *C.plimsoll_lock_t) failure {
		return C.plimsoll_lock_release(lock, c.options)
	})
	l.engine.disown(l)
	if end := l.end.Load(); end != nil && errors.Is(err, errRetired) {
		if end.Details["reason"] == "released" {
			return nil
		}
		return end
	}
	return err
}

func (l *Lock) retire() {
	l.handle.use(func(lock *C.plimsoll_lock_t) {
		if end := C.plimsoll_lock_lost(lock, 0, nil); end != nil {
			l.end.Store(takeError(end))
		}
	})
	l.handle.retire()
}
