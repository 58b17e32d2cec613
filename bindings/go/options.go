package plimsoll

// #include <plimsoll.h>
import "C"

import "time"

// Option changes a call. Each call names the options that it takes; any other one is [ErrInvalid].
type Option struct {
	apply func(*call, *C.plimsoll_options_t)
}

// TTL sets the time after which an entry expires, or for which a lock counts as held without a
// renewal. 0 is the default: never for an entry, and 30 seconds for a lock.
func TTL(ttl time.Duration) Option {
	return Option{func(c *call, o *C.plimsoll_options_t) { o.ttl, c.hasTTL = C.double(ttl.Seconds()), true }}
}

// InitialTTL sets the time after which an entry expires, if [Update] creates it.
func InitialTTL(ttl time.Duration) Option {
	return Option{func(c *call, o *C.plimsoll_options_t) {
		if c.traits&updating == 0 {
			c.reject("only Update takes the option InitialTTL", nil)
		}
		o.ttl, c.hasInitialTTL = C.double(ttl.Seconds()), true
	}}
}

// IfAbsent requires that the key is absent. Otherwise the error is [ErrAlreadyExists].
func IfAbsent() Option {
	return Option{func(_ *call, o *C.plimsoll_options_t) { o.if_absent = true }}
}

// IfVersion requires that the key has a version. Otherwise the error is [ErrConflict], or
// [ErrNotFound] if the key is absent.
func IfVersion(version string) Option {
	return Option{func(c *call, o *C.plimsoll_options_t) { o.if_version = c.text("the version", version) }}
}

// Prefix selects the keys that start with a text.
func Prefix(prefix string) Option {
	return Option{func(c *call, o *C.plimsoll_options_t) { o.prefix = c.text("the prefix", prefix) }}
}

// After starts a page after a key, or a watch after a position.
func After(after string) Option {
	return Option{func(c *call, o *C.plimsoll_options_t) { o.after = c.text("After", after) }}
}

// Limit sets the maximum number of entries in a page: 100 by default, and at most 1000.
func Limit(count int) Option {
	return Option{func(c *call, o *C.plimsoll_options_t) {
		if count < 0 {
			c.reject("the limit is negative; set 0 or more", nil)
		}
		o.limit = C.size_t(count)
	}}
}

// Wait limits the time to wait for a lock. 0 means one attempt.
func Wait(wait time.Duration) Option {
	return Option{func(c *call, _ *C.plimsoll_options_t) {
		if c.traits != locking {
			c.reject("only Lock takes the option Wait", nil)
		}
		c.wait = C.double(wait.Seconds())
	}}
}

// ClockBound sets the clock error that a lock allows for. The default is the cluster's raft.clock_bound, and 0 in an SQL store.
func ClockBound(bound time.Duration) Option {
	return Option{func(_ *call, o *C.plimsoll_options_t) { o.clock_bound = C.double(bound.Seconds()) }}
}

// KeepAfterCrash keeps a lock taken until it expires if this process crashes, because its children may work on.
func KeepAfterCrash() Option {
	return Option{func(_ *call, o *C.plimsoll_options_t) { o.keep_after_crash = true }}
}

func (c *call) convert(options []Option) *C.plimsoll_options_t {
	converted := &allocate[C.plimsoll_options_t](c, 1)[0]
	converted.size = C.sizeof_plimsoll_options_t
	for _, option := range options {
		if option.apply != nil {
			option.apply(c, converted)
		}
	}
	return converted
}
