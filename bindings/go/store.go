package plimsoll

// #include <plimsoll.h>
import "C"

import (
	"context"
	"encoding/json"
	"errors"
	"strconv"
	"time"
	"unsafe"
)

// Store is a store of an [Engine].
//
// A value is anything that [json.Marshal] accepts and does not turn into null. A []byte as the whole
// value is stored as bytes, and so is a string that is not UTF-8.
type Store struct {
	engine *Engine
	handle handle[*C.plimsoll_store_t]
}

func (s *Store) retire() { s.handle.retire() }

// Info is the kind of a store, and what it supports.
type Info struct {
	ID          string
	Backend     string // "memory", "sql", "kv.raft" or "kv.crdt"
	Consistency string // "local", "linearizable" or "eventual"

	Durable, List, Versioned, ConditionalPut, TTL, Transact, Watch bool
}

// Info describes the store.
func (s *Store) Info() (Info, error) {
	c := newCall(read)
	defer c.free()
	var info *C.plimsoll_info_t
	err := s.handle.run(context.Background(), c, func(store *C.plimsoll_store_t) failure {
		return C.plimsoll_info(store, &info)
	})
	if err != nil {
		return Info{}, err
	}
	defer free(info)
	return Info{
		ID:             C.GoString(info.id),
		Backend:        C.GoString(info.backend),
		Consistency:    C.GoString(info.consistency),
		Durable:        bool(info.durable),
		List:           bool(info.list),
		Versioned:      bool(info.versioned),
		ConditionalPut: bool(info.conditional_put),
		TTL:            bool(info.ttl),
		Transact:       bool(info.transact),
		Watch:          bool(info.watch),
	}, nil
}

// Get stores the value of a key in target, as [Entry.Decode] does. An absent key is [ErrNotFound].
func (s *Store) Get(ctx context.Context, key string, target any) error {
	entry, err := s.Entry(ctx, key)
	if err != nil {
		return err
	}
	return entry.Decode(target)
}

// Entry returns the entry of a key. An absent key is [ErrNotFound], in a store with watches with
// the detail "position".
func (s *Store) Entry(ctx context.Context, key string) (Entry, error) {
	c := newCall(read)
	defer c.free()
	name := c.text("the key", key)
	var entry *C.plimsoll_entry_t
	err := s.handle.run(ctx, c, func(store *C.plimsoll_store_t) failure {
		return C.plimsoll_get(store, name, c.options, &entry)
	})
	if err != nil {
		return Entry{}, err
	}
	defer free(entry)
	return toEntry(entry), nil
}

// Has reports whether a key is present.
func (s *Store) Has(ctx context.Context, key string) (bool, error) {
	c := newCall(read)
	defer c.free()
	name := c.text("the key", key)
	var present C.bool
	err := s.handle.run(ctx, c, func(store *C.plimsoll_store_t) failure {
		return C.plimsoll_has(store, name, c.options, &present)
	})
	return bool(present), err
}

// Page has entries in the order of their keys.
type Page struct {
	Items []Entry
	// Cursor selects the next page, with [After].
	Cursor string
	// HasMore reports whether another page follows. That is possible even if this one is not full.
	HasMore bool
	// Position is where a watch misses no change. It is empty in a store without watches.
	Position string
}

// List returns one page of entries. It takes [Prefix], [After] and [Limit].
func (s *Store) List(ctx context.Context, options ...Option) (Page, error) {
	c := newCall(read, options...)
	defer c.free()
	var found *C.plimsoll_page_t
	err := s.handle.run(ctx, c, func(store *C.plimsoll_store_t) failure {
		return C.plimsoll_list(store, c.options, &found)
	})
	if err != nil {
		return Page{}, err
	}
	defer free(found)
	return Page{
		Items:    convertAll(found.items, found.count, toEntry),
		Cursor:   C.GoString(found.cursor),
		HasMore:  bool(found.has_more),
		Position: C.GoString(found.position),
	}, nil
}

func convertAll[From, To any](first **From, count C.size_t, convert func(*From) To) []To {
	converted := make([]To, count)
	for i, item := range unsafe.Slice(first, count) {
		converted[i] = convert(item)
	}
	return converted
}

// Result is the result of a write.
type Result struct {
	// Version is the version that a put has written.
	Version string
	// ExpiresAt is the time at which the entry of a put expires, or the zero time.
	ExpiresAt time.Time
	// Deleted reports whether a delete has found the key.
	Deleted bool
}

func toResult(result *C.plimsoll_result_t) Result {
	return Result{C.GoString(result.version), toTime(result.expires_at), bool(result.deleted)}
}

// Set is [Store.Put] without the result.
func (s *Store) Set(ctx context.Context, key string, value any, options ...Option) error {
	_, err := s.Put(ctx, key, value, options...)
	return err
}

// Put writes a value. It takes [TTL], and [IfAbsent] or [IfVersion]. Without a TTL, the entry never
// expires, even if the one before it did.
func (s *Store) Put(ctx context.Context, key string, value any, options ...Option) (Result, error) {
	c := newCall(write, options...)
	defer c.free()
	name := c.text("the key", key)
	text, content, size := c.value(value)
	var result *C.plimsoll_result_t
	err := s.handle.run(ctx, c, func(store *C.plimsoll_store_t) failure {
		if text == nil {
			return C.plimsoll_put_bytes(store, name, content, size, c.options, &result)
		}
		return C.plimsoll_put(store, name, text, c.options, &result)
	})
	if err != nil {
		return Result{}, err
	}
	defer free(result)
	return toResult(result), nil
}

// Delete deletes a key, and reports whether it was present. It takes [IfVersion].
func (s *Store) Delete(ctx context.Context, key string, options ...Option) (bool, error) {
	c := newCall(write, options...)
	defer c.free()
	name := c.text("the key", key)
	var deleted C.bool
	err := s.handle.run(ctx, c, func(store *C.plimsoll_store_t) failure {
		return C.plimsoll_delete(store, name, c.options, &deleted)
	})
	return bool(deleted), err
}

// Op is an operation of a transaction.
type Op struct {
	op      C.int
	key     string
	value   any
	options []Option
}

// OpPut is [Store.Put] in a transaction.
func OpPut(key string, value any, options ...Option) Op {
	return Op{C.PLIMSOLL_OP_PUT, key, value, options}
}

// OpDelete is [Store.Delete] in a transaction.
func OpDelete(key string, options ...Option) Op {
	return Op{C.PLIMSOLL_OP_DELETE, key, nil, options}
}

// OpCheck only checks a condition: [IfAbsent] or [IfVersion].
func OpCheck(key string, condition Option) Op {
	return Op{C.PLIMSOLL_OP_CHECK, key, nil, []Option{condition}}
}

// Transact applies all operations, which must have different keys, or none. The detail "index" of
// an error names the operation that has failed, counted from 1.
func (s *Store) Transact(ctx context.Context, ops ...Op) ([]Result, error) {
	c := newCall(write)
	defer c.free()
	operations := allocate[C.plimsoll_operation_t](c, len(ops))
	for i, op := range ops {
		operation := &operations[i]
		operation.op, operation.key, operation.options = op.op, c.text("the key", op.key), c.convert(op.options)
		if op.op == C.PLIMSOLL_OP_PUT {
			operation.json, operation.bytes, operation.size = c.value(op.value)
		}
		if c.err != nil {
			c.err.Details = map[string]any{"index": json.Number(strconv.Itoa(i + 1))}
			break
		}
	}
	var results *C.plimsoll_results_t
	err := s.handle.run(ctx, c, func(store *C.plimsoll_store_t) failure {
		return C.plimsoll_transact(store, unsafe.SliceData(operations), C.size_t(len(ops)), c.options, &results)
	})
	if err != nil {
		return nil, err
	}
	defer free(results)
	return convertAll(results.items, results.count, toResult), nil
}

// Resolve finds out the result of a write to a Raft store that has failed with [OutcomeUnknown].
//
// The store sends the write again, and applies it at most once. If the outcome is still unknown,
// resolve the new error. A write that its context has ended can't be resolved: read its key.
func (s *Store) Resolve(ctx context.Context, failed error) ([]Result, error) {
	c := newCall(read)
	defer c.free()
	var original *Error
	copied := &allocate[C.plimsoll_error_t](c, 1)[0]
	copied.kind = C.PLIMSOLL_UNAVAILABLE
	if errors.As(failed, &original) && original.Outcome == OutcomeUnknown {
		copied.outcome = C.PLIMSOLL_OUTCOME_UNKNOWN
		copied.details, _, _ = c.value(original.Details)
	}
	var results *C.plimsoll_results_t
	hasStarted := false
	err := s.handle.run(ctx, c, func(store *C.plimsoll_store_t) failure {
		hasStarted = true
		return C.plimsoll_resolve(store, copied, c.options, &results)
	})
	var refusal *Error
	if !hasStarted && copied.details != nil && errors.As(err, &refusal) {
		// The write is still in doubt.
		refusal.Outcome, refusal.Retryable, refusal.Details = OutcomeUnknown, false, original.Details
	}
	if err != nil {
		return nil, err
	}
	defer free(results)
	return convertAll(results.items, results.count, toResult), nil
}
