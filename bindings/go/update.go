package plimsoll

// #include <plimsoll.h>
import "C"

import (
	"context"
	"encoding/json"
	"fmt"
	"reflect"
	"time"
	"unsafe"
)

// Update replaces the value of a key by a function of it, exactly once, and returns the new value.
//
// For an absent key, change gets the zero value and false. It runs again if someone else has written the key
// meanwhile, and its error ends the update without a write. The entry keeps its deadline, unless there is a [TTL];
// [InitialTTL] sets that of a new entry. Without a deadline in the context, retries end after 30 seconds.
//
// What change leaves alone stays as it is stored, including the members that T lacks. A list item keeps them if
// its members in T are unchanged, or its id is. If change may have either edited or replaced such an item, Update fails.
func Update[T any](ctx context.Context, s *Store, key string, change func(old T, found bool) (T, error), options ...Option) (T, error) {
	var none T
	timeout := 30 * time.Second
	if deadline, ok := ctx.Deadline(); ok {
		timeout = max(0, time.Until(deadline))
	}
	c := newCall(write|updating, options...)
	defer c.free()
	if c.hasTTL && c.hasInitialTTL {
		c.reject("an update has a TTL and an InitialTTL; give one", nil)
	}
	name := c.text("the key", key)
	var update *C.plimsoll_update_t
	err := s.handle.run(ctx, c, func(store *C.plimsoll_store_t) failure {
		return C.plimsoll_update(store, name, C.bool(!c.hasTTL), C.double(timeout.Seconds()), c.options, &update)
	})
	if err != nil {
		return none, err
	}
	defer C.plimsoll_free(unsafe.Pointer(update))
	for {
		value, isWritten, err := attempt(ctx, update, change)
		if err != nil {
			return none, err
		} else if isWritten {
			return value, nil
		}
	}
}

// attempt reads the value, changes it, and writes it unless someone else was faster.
func attempt[T any](ctx context.Context, update *C.plimsoll_update_t, change func(T, bool) (T, error)) (value T, isWritten bool, err error) {
	stored, err := readForUpdate(ctx, update, &value)
	if err != nil {
		return value, false, err
	}
	c := newCall(write)
	defer c.free()
	var before *C.char
	if stored != nil {
		// The function may yet repair a value that has no JSON.
		if before = c.document(value); c.err != nil || C.GoString(before) == "null" {
			before, c.err = nil, nil
		}
	}
	if value, err = change(value, stored != nil); err != nil {
		return value, false, err
	}
	text := c.document(value)
	var result *C.plimsoll_result_t
	err = c.run(ctx, func() failure {
		if before != nil {
			var merged *C.plimsoll_report_t
			if failed := C.plimsoll_update_merge(c.text("the value", string(stored)), before, text, &merged); failed != nil {
				return failed
			}
			defer free(merged)
			// A type that migrates old documents could let a kept member override the change.
			if reflect.DeepEqual(readAs[T](merged.json), readAs[T](text)) {
				text = merged.json
			}
		}
		return C.plimsoll_update_write(update, text, c.options, &result)
	})
	defer free(result)
	return value, result != nil, err
}

// readForUpdate returns the stored JSON, or nil if the key is absent.
func readForUpdate(ctx context.Context, update *C.plimsoll_update_t, target any) (json.RawMessage, error) {
	c := newCall(write)
	defer c.free()
	var entry *C.plimsoll_entry_t
	if err := c.run(ctx, func() failure { return C.plimsoll_update_read(update, c.options, &entry) }); entry == nil {
		return nil, err
	}
	defer free(entry)
	stored := toEntry(entry)
	if err, isWrong := stored.Decode(target).(*Error); isWrong {
		return nil, c.refuse(err)
	}
	return stored.Value, nil
}

// document converts a value to JSON, also if it is bytes.
func (c *call) document(value any) *C.char {
	text, content, size := c.value(value)
	if text == nil {
		text = c.text("the value", fmt.Sprintf(`{"$plimsoll":"bytes","hex":"%x"}`, C.GoBytes(content, C.int(size))))
	}
	return text
}

// readAs returns what a T holds of a document, as maps and slices. It returns nil if T rejects the document.
func readAs[T any](text *C.char) (plain any) {
	var value T
	if (Entry{Value: json.RawMessage(C.GoString(text))}).Decode(&value) != nil {
		return nil
	}
	if encoded, err := json.Marshal(value); err != nil || json.Unmarshal(encoded, &plain) != nil {
		return nil
	}
	return plain
}
