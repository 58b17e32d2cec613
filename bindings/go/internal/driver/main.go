// Command driver lets bindings/conformance test the package.
package main

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"strconv"
	"time"

	"plimsoll"
)

type (
	request map[string]string
	answer  = map[string]any
)

func (r request) duration(name string) time.Duration {
	return time.Duration(must(strconv.ParseFloat(r[name], 64)) * float64(time.Second))
}

func (r request) value() any {
	return decode(plimsoll.Entry{Value: json.RawMessage(r["value"])})
}

func (r request) options() (options []plimsoll.Option) {
	for name, text := range r {
		switch name {
		case "ttl":
			options = append(options, plimsoll.TTL(r.duration(name)))
		case "initial_ttl":
			options = append(options, plimsoll.InitialTTL(r.duration(name)))
		case "wait":
			options = append(options, plimsoll.Wait(r.duration(name)))
		case "if_absent":
			options = append(options, plimsoll.IfAbsent())
		case "if_version":
			options = append(options, plimsoll.IfVersion(text))
		case "prefix":
			options = append(options, plimsoll.Prefix(text))
		case "after":
			options = append(options, plimsoll.After(text))
		case "limit":
			options = append(options, plimsoll.Limit(must(strconv.Atoi(text))))
		}
	}
	return options
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func decode(entry plimsoll.Entry) (value any) {
	must(0, entry.Decode(&value))
	return value
}

// tagged returns a value in the form of the protocol.
func tagged(value any) any {
	if content, isBytes := value.([]byte); isBytes {
		return answer{"$plimsoll": "bytes", "hex": hex.EncodeToString(content)}
	}
	return value
}

func orNull[T comparable](value T) any {
	if value == *new(T) {
		return nil
	}
	return value
}

func describe(entry *plimsoll.Entry) answer {
	if entry == nil {
		return nil
	}
	described := answer{"key": entry.Key, "value": tagged(decode(*entry)), "version": entry.Version}
	if !entry.ExpiresAt.IsZero() {
		described["expires_at"] = float64(entry.ExpiresAt.UnixMilli()) / 1000
	}
	return described
}

type driver struct {
	engine    *plimsoll.Engine
	store     *plimsoll.Store
	watch     *plimsoll.Watch
	lock      *plimsoll.Lock
	staged    []request
	lastError error
}

// keep replaces an object of the driver, unless the call has failed.
func keep[T any](place **T) func(*T, error) (answer, error) {
	return func(object *T, err error) (answer, error) {
		if err == nil {
			*place = object
		}
		return nil, err
	}
}

func (d *driver) answer(ctx context.Context, r request) (answer, error) {
	switch r["op"] {
	case "hello":
		return answer{"lacks": []string{"loops"}}, nil
	case "status":
		status, err := d.engine.Status(ctx)
		return answer{"status": status}, err
	case "backup":
		leftOut, err := d.engine.Backup(ctx, r["file"])
		return answer{"left_out": leftOut}, err
	case "open":
		if folder, ok := r["folder"]; ok {
			return keep(&d.engine)(plimsoll.OpenFolder(ctx, folder))
		} else if r["addresses"] != "" {
			return keep(&d.engine)(plimsoll.Connect(ctx, r["addresses"], r["secret_file"]))
		} else if r["value"] != "" {
			return keep(&d.engine)(plimsoll.OpenConfig(ctx, r.value()))
		}
		return keep(&d.engine)(plimsoll.Open(ctx, r["config"]))
	case "store":
		return keep(&d.store)(d.engine.Store(ctx, r["id"]))
	case "close":
		return nil, d.engine.Close()
	case "watch":
		return keep(&d.watch)(d.store.Watch(ctx, r.options()...))
	case "next":
		change, err := d.watch.Next(ctx)
		var events []answer
		for _, event := range change.Events {
			events = append(events, answer{"type": event.Type, "key": event.Key, "entry": describe(event.Entry)})
		}
		return answer{"revision": change.Revision, "events": events}, err
	case "unwatch":
		return nil, d.watch.Close()
	case "lock":
		if _, err := keep(&d.lock)(d.store.Lock(ctx, r["key"], r.options()...)); err != nil {
			return nil, err
		}
		return answer{"token": d.lock.Token()}, nil
	case "held":
		return answer{"ok": d.lock.IsHeld()}, nil
	case "lost":
		if err := d.lock.Lost(ctx); !errors.Is(err, context.DeadlineExceeded) {
			return nil, err
		}
		return nil, nil
	case "release":
		return nil, d.lock.Release(ctx)
	case "stage":
		d.staged = append(d.staged, r)
		return nil, nil
	case "transact":
		return d.transact(ctx)
	case "resolve":
		_, err := d.store.Resolve(ctx, d.lastError)
		return nil, err
	}
	return d.access(ctx, r)
}

func (d *driver) access(ctx context.Context, r request) (answer, error) {
	switch key := r["key"]; r["op"] {
	case "info":
		info, err := d.store.Info()
		return answer{
			"id": info.ID, "backend": info.Backend, "consistency": info.Consistency, "durable": info.Durable,
			"conditional_put": info.ConditionalPut, "transact": info.Transact, "watch": info.Watch,
		}, err
	case "get":
		var value any
		if err := d.store.Get(ctx, key, &value); !errors.Is(err, plimsoll.ErrNotFound) {
			return answer{"value": tagged(value)}, err
		}
		return nil, nil
	case "entry":
		entry, err := d.store.Entry(ctx, key)
		if errors.Is(err, plimsoll.ErrNotFound) {
			return nil, nil
		} else if err != nil {
			return nil, err
		}
		return answer{"entry": describe(&entry), "position": orNull(entry.Position)}, nil
	case "update":
		calls := 0
		value, err := plimsoll.Update(ctx, d.store, key, func(old string, _ bool) (_ string, err error) {
			if calls++; calls == 1 && r["rival"] != "" {
				err = d.store.Set(ctx, key, json.RawMessage(r["rival"]))
			}
			return old + r["append"], err
		}, r.options()...)
		return answer{"value": value, "calls": calls}, err
	case "has":
		ok, err := d.store.Has(ctx, key)
		return answer{"ok": ok}, err
	case "set":
		return nil, d.store.Set(ctx, key, r.value(), r.options()...)
	case "put":
		result, err := d.store.Put(ctx, key, r.value(), r.options()...)
		return answer{"version": result.Version}, err
	case "delete":
		ok, err := d.store.Delete(ctx, key, r.options()...)
		return answer{"ok": ok}, err
	case "list":
		page, err := d.store.List(ctx, r.options()...)
		items := []answer{}
		for i := range page.Items {
			items = append(items, describe(&page.Items[i]))
		}
		return answer{"items": items, "cursor": page.Cursor, "has_more": page.HasMore, "position": orNull(page.Position)}, err
	}
	return nil, errors.New("unknown op " + r["op"])
}

func (d *driver) transact(ctx context.Context) (answer, error) {
	staged := d.staged
	d.staged = nil
	var ops []plimsoll.Op
	for _, r := range staged {
		switch r["type"] {
		case "put":
			ops = append(ops, plimsoll.OpPut(r["key"], r.value(), r.options()...))
		case "delete":
			ops = append(ops, plimsoll.OpDelete(r["key"], r.options()...))
		default:
			ops = append(ops, plimsoll.OpCheck(r["key"], r.options()[0]))
		}
	}
	results, err := d.store.Transact(ctx, ops...)
	var answers []any
	for i, result := range results {
		answers = append(answers, answer{"put": result.Version, "delete": result.Deleted, "check": true}[staged[i]["type"]])
	}
	return answer{"results": answers}, err
}

func main() {
	var d driver
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	for {
		var r request
		err := input.Decode(&r)
		if err == io.EOF {
			return
		}
		must(0, err)

		ctx, cancel := context.Background(), func() {}
		if r["timeout"] != "" {
			ctx, cancel = context.WithTimeout(ctx, r.duration("timeout"))
		}
		reply, err := d.answer(ctx, r)
		cancel()
		var failure *plimsoll.Error
		if errors.As(err, &failure) {
			d.lastError, err = err, nil
			reply = answer{
				"error": failure.Kind, "message": failure.Message, "outcome": orNull(failure.Outcome),
				"retryable": failure.Retryable, "details": failure.Details,
			}
		} else if reply == nil {
			reply = answer{}
		}
		must(0, errors.Join(err, output.Encode(reply)))
	}
}
