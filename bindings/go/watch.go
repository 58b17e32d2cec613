package plimsoll

// #include <plimsoll.h>
import "C"

import (
	"context"
	"errors"
	"io"
	"sync"
	"sync/atomic"
)

// Watch is a stream of the changes in a store. Each change goes to one caller of [Watch.Next].
type Watch struct {
	engine   *Engine
	handle   handle[*C.plimsoll_watch_t]
	isClosed atomic.Bool

	mutex    sync.Mutex
	position string
}

// Change has all events of one write.
type Change struct {
	// Revision is the position after this change.
	Revision string
	Events   []Event
}

// Event is the change of one key.
type Event struct {
	Type string // "put", "delete" or "expire"
	Key  string
	// Entry is the new entry after a put, and otherwise nil.
	Entry *Entry
}

// Watch starts a watch with the next change. It takes [Prefix], and [After] to start at a position.
//
// The context limits only this call. The watch runs until it or its engine is closed.
func (s *Store) Watch(ctx context.Context, options ...Option) (*Watch, error) {
	c := newCall(read, options...)
	defer c.free()
	var started *C.plimsoll_watch_t
	err := s.handle.run(ctx, c, func(store *C.plimsoll_store_t) failure {
		return C.plimsoll_watch(store, c.options, &started)
	})
	if err != nil {
		return nil, err
	}
	watch := &Watch{engine: s.engine, handle: handle[*C.plimsoll_watch_t]{object: started}}
	s.engine.adopt(watch)
	return watch, nil
}

// Next waits for the next change. It returns [io.EOF] once the watch is closed.
//
// If the context ends, the watch stays open and has lost nothing. An error of the store closes it,
// such as [ErrInvalid] with the reason "compacted" for a slow reader.
func (w *Watch) Next(ctx context.Context) (Change, error) {
	c := newCall(read | long)
	defer c.free()
	var change *C.plimsoll_change_t
	err := w.handle.run(ctx, c, func(watch *C.plimsoll_watch_t) failure {
		return C.plimsoll_watch_next(watch, forever, c.options, &change)
	})
	switch {
	case err == nil && change == nil, errors.Is(err, errRetired) && w.isClosed.Load():
		return Change{}, io.EOF
	case err != nil:
		return Change{}, err
	}
	defer free(change)
	return Change{C.GoString(change.revision), convertAll(change.events, change.count, toEvent)}, nil
}

func toEvent(event *C.plimsoll_event_t) Event {
	converted := Event{Type: "delete", Key: C.GoString(event.key)}
	switch event._type {
	case C.PLIMSOLL_EVENT_PUT:
		entry := toEntry(event.entry)
		converted.Type, converted.Entry = "put", &entry
	case C.PLIMSOLL_EVENT_EXPIRE:
		converted.Type = "expire"
	}
	return converted
}

// Position returns the position after which a new watch continues this one, also after its end.
func (w *Watch) Position() string {
	w.mutex.Lock()
	defer w.mutex.Unlock()
	w.handle.use(func(watch *C.plimsoll_watch_t) {
		position := C.plimsoll_watch_position(watch)
		defer free(position)
		w.position = C.GoString(position)
	})
	return w.position
}

// Close ends the watch, also for goroutines that wait in [Watch.Next]. The result is always nil.
func (w *Watch) Close() error {
	w.isClosed.Store(true)
	w.handle.use(func(watch *C.plimsoll_watch_t) { C.plimsoll_watch_close(watch) })
	w.engine.disown(w)
	return nil
}

func (w *Watch) retire() {
	w.Position()
	w.handle.retire()
}
