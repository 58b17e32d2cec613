package plimsoll

// #include <plimsoll.h>
import "C"

import (
	"context"
	"fmt"
	"time"
	"unsafe"
)

// Update replaces the value of a key by a function of it, exactly once, and returns the new value.
//
// For an absent key, change gets the zero value and false. It runs again if someone else has written the key
// meanwhile, and its error ends the update without a write. The entry keeps its deadline, unless there is a [TTL];
// [InitialTTL] sets that of a new entry. Without a deadline in the context, retries end after 30 seconds.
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
		var value T
		found, err := readForUpdate(ctx, update, &value)
		if err == nil {
			value, err = change(value, found)
		}
		if err != nil {
			return none, err
		}
		if isWritten, err := writeForUpdate(ctx, update, value); err != nil {
			return none, err
		} else if isWritten {
			return value, nil
		}
	}
}

func readForUpdate(ctx context.Context, update *C.plimsoll_update_t, target any) (found bool, err error) {
	c := newCall(write)
	defer c.free()
	var entry *C.plimsoll_entry_t
	if err := c.run(ctx, func() failure { return C.plimsoll_update_read(update, c.options, &entry) }); entry == nil {
		return false, err
	}
	defer free(entry)
	if err, isWrong := toEntry(entry).Decode(target).(*Error); isWrong {
		return true, c.refuse(err)
	}
	return true, nil
}

func writeForUpdate(ctx context.Context, update *C.plimsoll_update_t, value any) (isWritten bool, err error) {
	c := newCall(write)
	defer c.free()
	text, content, size := c.value(value)
	if text == nil {
		text = c.text("the value", fmt.Sprintf(`{"$plimsoll":"bytes","hex":"%x"}`, C.GoBytes(content, C.int(size))))
	}
	var result *C.plimsoll_result_t
	err = c.run(ctx, func() failure { return C.plimsoll_update_write(update, text, c.options, &result) })
	defer free(result)
	return result != nil, err
}
