package plimsoll

// This file has what each call into C needs. Invariants:
//  1. A C object is freed only while no call uses it, and no call starts afterwards.
//  2. C sees only C memory, apart from the places for results.
//  3. The number of threads that block in C has a limit, because Go ends a program with 10,000.

// #include <plimsoll.h>
// #include <stdlib.h>
import "C"

import (
	"context"
	"errors"
	"math"
	"strings"
	"sync"
	"unsafe"
)

// traits describe a call.
type traits int

const (
	read  traits = 0
	write traits = 1 << iota
	// The call can wait for other calls, so it must not keep them from starting.
	long
	// The call starts even if its context has ended.
	always
	// The call waits for the turn of an update. Whoever has the turn needs only short calls.
	updating
)

var (
	shortCalls = make(chan struct{}, 512)
	longCalls  = make(chan struct{}, 4096)
	turnWaits  = make(chan struct{}, 2048)
)

var forever = C.double(math.Inf(1))

// handle counts the users of a C object. P is a pointer, because an opaque type is no type argument.
type handle[P any] struct {
	mutex     sync.Mutex
	object    P
	users     int
	isRetired bool
}

// use calls body with the object, and reports false instead if the object is retired.
func (h *handle[P]) use(body func(P)) bool {
	h.mutex.Lock()
	if h.isRetired {
		h.mutex.Unlock()
		return false
	}
	h.users++
	h.mutex.Unlock()
	defer h.update(func() { h.users-- })
	body(h.object)
	return true
}

func (h *handle[P]) retire() {
	h.update(func() { h.isRetired = true })
}

func (h *handle[P]) update(change func()) {
	var unused P
	h.mutex.Lock()
	if change(); h.isRetired && h.users == 0 {
		unused, h.object = h.object, unused
	}
	h.mutex.Unlock()
	if object := *(*unsafe.Pointer)(unsafe.Pointer(&unused)); object != nil {
		C.plimsoll_free(object)
	}
}

func free[T any](object *T) {
	C.plimsoll_free(unsafe.Pointer(object))
}

// errRetired is in the error of a call whose object is retired.
var errRetired = errors.New("closed")

// run is call.run for a call that uses the object.
func (h *handle[P]) run(ctx context.Context, c *call, body func(P) failure) (err error) {
	isOpen := h.use(func(object P) {
		err = c.run(ctx, func() failure { return body(object) })
	})
	if !isOpen {
		return c.refuse(&Error{Kind: ErrUnavailable, Message: "the engine is closed", cause: errRetired})
	}
	return err
}

type failure = *C.plimsoll_error_t

// call owns the C memory of the arguments of one call.
type call struct {
	traits  traits
	options *C.plimsoll_options_t
	memory  []unsafe.Pointer
	// The option Wait, which is an argument in C.
	wait C.double
	// Which option has set the ttl.
	hasTTL, hasInitialTTL bool
	// The first wrong argument.
	err *Error
}

func newCall(t traits, options ...Option) *call {
	c := &call{traits: t, wait: forever}
	c.options = c.convert(options)
	return c
}

// run makes the call, unless an argument is wrong. The call ends with the context.
func (c *call) run(ctx context.Context, body func() failure) error {
	if c.err != nil {
		return c.refuse(c.err)
	}
	leave, err := admit(ctx, c.traits)
	if err != nil {
		return c.refuse(err)
	}
	defer leave()

	if ctx.Done() != nil {
		token := &handle[*C.plimsoll_cancel_t]{object: C.plimsoll_cancel_new()}
		defer token.retire()
		c.options.cancel = token.object
		defer context.AfterFunc(ctx, func() {
			token.use(func(token *C.plimsoll_cancel_t) { C.plimsoll_cancel(token) })
		})()
	}

	failure := body()
	if failure == nil {
		return nil
	}
	err = takeError(failure)
	if err.Details["reason"] == "canceled" && ctx.Err() != nil {
		err.endedBy(ctx)
	}
	return err
}

// admit waits until a call may block a thread.
func admit(ctx context.Context, t traits) (leave func(), err *Error) {
	calls := shortCalls
	if t&long != 0 {
		calls = longCalls
	} else if t&updating != 0 {
		calls = turnWaits
	}
	leave = func() { <-calls }
	done := ctx.Done()
	if t&always != 0 {
		done = nil
	} else if ctx.Err() != nil {
		return nil, new(Error).endedBy(ctx)
	}

	if t&long != 0 {
		select {
		case calls <- struct{}{}:
			return leave, nil
		default:
			message := "too many goroutines wait for locks and watches; let some share a wait"
			return nil, &Error{Kind: ErrRateLimited, Message: message, Retryable: true}
		}
	}
	select {
	case calls <- struct{}{}:
		return leave, nil
	case <-done:
		return nil, new(Error).endedBy(ctx)
	}
}

// refuse completes the error of a call that has not reached the store.
func (c *call) refuse(err *Error) error {
	if c.traits&write != 0 {
		err.Outcome = OutcomeNone
	}
	return err
}

func (c *call) reject(message string, cause error) {
	if c.err == nil {
		c.err = &Error{Kind: ErrInvalid, Message: message, cause: cause}
	}
}

func (c *call) keep(memory unsafe.Pointer) unsafe.Pointer {
	c.memory = append(c.memory, memory)
	return memory
}

func (c *call) free() {
	for _, memory := range c.memory {
		C.free(memory)
	}
}

// allocate returns zeroed items in C memory.
func allocate[T any](c *call, count int) []T {
	var item T
	zeros := make([]byte, count*int(unsafe.Sizeof(item)))
	return unsafe.Slice((*T)(c.keep(C.CBytes(zeros))), count)
}

func (c *call) text(name, text string) *C.char {
	// C would see only the part before it, which is another key.
	if strings.IndexByte(text, 0) >= 0 {
		c.reject(name+" has a NUL byte", nil)
	}
	return (*C.char)(c.keep(unsafe.Pointer(C.CString(text))))
}
