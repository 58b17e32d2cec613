// Package plimsoll runs the key-value engine Plimsoll inside a Go program. It keeps data in memory,
// in SQLite or PostgreSQL, or on several nodes with Raft or as a CRDT.
//
// Every type is safe for concurrent use. A call ends when its context does; if a write has started
// by then, its error has [OutcomeUnknown].
package plimsoll

// #cgo !plimsoll_static pkg-config: plimsoll
// #cgo plimsoll_static pkg-config: plimsoll-static
// // Without a flag of its own, the build cache would confuse the static build with the other one.
// #cgo plimsoll_static CFLAGS: -DPLIMSOLL_STATIC
// #include <plimsoll.h>
import "C"

import (
	"context"
	"encoding/json"
	"sync"
)

// Engine has the stores of a configuration. It runs until [Engine.Close].
type Engine struct {
	handle  handle[*C.plimsoll_engine_t]
	closing sync.Once

	mutex  sync.Mutex
	stores map[string]*Store
	// The stores, watches and locks that Close has to free. It is nil afterwards.
	children map[child]struct{}
}

type child interface {
	// retire frees the C object once no call uses it. It may be called again.
	retire()
}

// Open opens the engine of a configuration file or folder.
//
// With an empty path, the engine has the stores "app:cache" (memory), "app:records" (SQLite),
// "app:deployments" (Raft) and "app:sessions" (CRDT), with their data in "./.plimsoll".
func Open(ctx context.Context, path string) (*Engine, error) {
	c := newCall(read)
	defer c.free()
	var file *C.char
	if path != "" {
		file = c.text("path", path)
	}
	return c.open(ctx, func(out **C.plimsoll_engine_t) failure { return C.plimsoll_open(file, c.options, out) })
}

// OpenFolder opens a data folder without a configuration. Each name, such as "jobs", is a Raft store.
func OpenFolder(ctx context.Context, folder string) (*Engine, error) {
	c := newCall(read)
	defer c.free()
	path := c.text("the folder", folder)
	return c.open(ctx, func(out **C.plimsoll_engine_t) failure { return C.plimsoll_open_folder(path, c.options, out) })
}

// OpenConfig opens the engine of a configuration that [json.Marshal] accepts, such as a map.
func OpenConfig(ctx context.Context, config any) (*Engine, error) {
	c := newCall(read)
	defer c.free()
	encoded, err := json.MarshalIndent(config, "", " ")
	if err != nil {
		c.reject(err.Error(), err)
	}
	text := c.text("the configuration", string(encoded))
	return c.open(ctx, func(out **C.plimsoll_engine_t) failure { return C.plimsoll_open_text(text, c.options, out) })
}

// Connect opens a client of the cluster at addresses such as "a:7947,b:7947". Each name is a Raft store.
func Connect(ctx context.Context, addresses, secretFile string) (*Engine, error) {
	c := newCall(read)
	defer c.free()
	nodes, secret := c.text("the addresses", addresses), c.text("the secret file", secretFile)
	return c.open(ctx, func(out **C.plimsoll_engine_t) failure { return C.plimsoll_connect(nodes, secret, c.options, out) })
}

func (c *call) open(ctx context.Context, open func(**C.plimsoll_engine_t) failure) (*Engine, error) {
	var opened *C.plimsoll_engine_t
	if err := c.run(ctx, func() failure { return open(&opened) }); err != nil {
		return nil, err
	}
	engine := &Engine{stores: map[string]*Store{}, children: map[child]struct{}{}}
	engine.handle.object = opened
	return engine, nil
}

// Store returns the store with an id such as "app:cache", and opens it if necessary.
func (e *Engine) Store(ctx context.Context, id string) (*Store, error) {
	e.mutex.Lock()
	known := e.stores[id]
	e.mutex.Unlock()
	if known != nil {
		return known, nil
	}

	c := newCall(read)
	defer c.free()
	name := c.text("id", id)
	var opened *C.plimsoll_store_t
	err := e.handle.run(ctx, c, func(engine *C.plimsoll_engine_t) failure {
		return C.plimsoll_store(engine, name, c.options, &opened)
	})
	if err != nil {
		return nil, err
	}
	store := &Store{engine: e, handle: handle[*C.plimsoll_store_t]{object: opened}}
	e.adopt(store)
	e.mutex.Lock()
	defer e.mutex.Unlock()
	if e.stores != nil {
		e.stores[id] = store
	}
	return store, nil
}

// Close closes the stores, stops the node, and ends the waits for locks and watches. Later calls
// fail. A lock that is still held keeps its entry until that expires. The result is always nil.
func (e *Engine) Close() error {
	e.closing.Do(func() {
		e.handle.use(func(engine *C.plimsoll_engine_t) { C.plimsoll_close(engine) })
		e.mutex.Lock()
		children := e.children
		e.children, e.stores = nil, nil
		e.mutex.Unlock()
		for child := range children {
			child.retire()
		}
		e.handle.retire()
	})
	return nil
}

func (e *Engine) adopt(c child) {
	e.mutex.Lock()
	isOpen := e.children != nil
	if isOpen {
		e.children[c] = struct{}{}
	}
	e.mutex.Unlock()
	if !isOpen {
		c.retire()
	}
}

func (e *Engine) disown(c child) {
	c.retire()
	e.mutex.Lock()
	defer e.mutex.Unlock()
	delete(e.children, c)
}
