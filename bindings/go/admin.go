package plimsoll

// #include <plimsoll.h>
// extern void plimsollGoWarning(void *, bool, char *);
import "C"

import (
	"context"
	"encoding/json"
	"log/slog"
	"sync"
	"sync/atomic"
	"unsafe"
)

// Status returns the status of the node, with the keys that `plimsoll status --json` prints.
func (e *Engine) Status(ctx context.Context) (status map[string]any, err error) {
	c := newCall(read)
	defer c.free()
	var report *C.plimsoll_report_t
	err = e.handle.run(ctx, c, func(engine *C.plimsoll_engine_t) failure { return C.plimsoll_status(engine, c.options, &report) })
	if err == nil {
		defer free(report)
		err = unmarshal([]byte(C.GoString(report.json)), &status)
	}
	return status, err
}

// Backup writes all durable stores to a file for `plimsoll restore`. It returns the
// ids of the other stores.
func (e *Engine) Backup(ctx context.Context, file string) (leftOut []string, err error) {
	c := newCall(read)
	defer c.free()
	path := c.text("the file", file)
	var report *C.plimsoll_report_t
	err = e.handle.run(ctx, c, func(engine *C.plimsoll_engine_t) failure { return C.plimsoll_backup(engine, path, c.options, &report) })
	if err == nil {
		defer free(report)
		err = json.Unmarshal([]byte(C.GoString(report.json)), &leftOut)
	}
	return leftOut, err
}

type warning struct {
	level slog.Level
	line  string
}

var (
	warnings    = make(chan warning, 1024)
	warningHook atomic.Pointer[func(slog.Level, string)]
	subscribe   sync.Once
)

// OnWarning passes the warnings and errors of all engines to a hook, on a goroutine of its own. It replaces the
// former hook, and nil removes it. While 1,024 lines wait for the hook, further ones are dropped.
func OnWarning(hook func(level slog.Level, line string)) {
	warningHook.Store(&hook)
	subscribe.Do(func() {
		C.plimsoll_on_warning((*[0]byte)(C.plimsollGoWarning), nil)
		go func() {
			for warning := range warnings {
				if hook := *warningHook.Load(); hook != nil {
					hook(warning.level, warning.line)
				}
			}
		}()
	})
}

//export plimsollGoWarning
func plimsollGoWarning(_ unsafe.Pointer, isError C.bool, line *C.char) {
	level := slog.LevelWarn
	if isError {
		level = slog.LevelError
	}
	select {
	case warnings <- warning{level, C.GoString(line)}:
	default:
	}
}
