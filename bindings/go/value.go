package plimsoll

// #include <plimsoll.h>
import "C"

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"math"
	"time"
	"unicode/utf8"
	"unsafe"
)

// Entry is an entry of a store.
type Entry struct {
	Key string
	// Value is the value as JSON. [Entry.Decode] converts it.
	Value json.RawMessage
	// Version identifies the write, for [IfVersion].
	Version string
	// ExpiresAt is the zero time if the entry does not expire.
	ExpiresAt time.Time
	// Position is where a watch misses no change, for [After]. Only [Store.Entry] sets it, in a
	// store with watches.
	Position string
}

// Decode stores the value in target, as [json.Unmarshal] does, with these differences:
//   - In an interface, a number is a [json.Number], which keeps all 64 bits of an integer.
//   - If the whole value is bytes or text, a *[]byte or *string gets its content.
//   - If the whole value is bytes, an *any gets a []byte.
func (e Entry) Decode(target any) error {
	content, isBytes := parseBytes(e.Value)
	switch target := target.(type) {
	case *[]byte:
		var text string
		if !isBytes && json.Unmarshal(e.Value, &text) == nil {
			content, isBytes = []byte(text), true
		}
		if isBytes && target != nil {
			*target = content
			return nil
		}
	case *string:
		if isBytes && target != nil {
			*target = string(content)
			return nil
		}
	case *any:
		if isBytes && target != nil {
			*target = content
			return nil
		}
	}
	if err := unmarshal(e.Value, target); err != nil {
		return &Error{Kind: ErrInvalid, Message: err.Error(), cause: err}
	}
	return nil
}

func parseBytes(value []byte) ([]byte, bool) {
	var tagged struct{ Hex string }
	if !bytes.HasPrefix(value, []byte(`{"$plimsoll":"bytes"`)) || json.Unmarshal(value, &tagged) != nil {
		return nil, false
	}
	content, err := hex.DecodeString(tagged.Hex)
	return content, err == nil
}

func unmarshal(text []byte, target any) error {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	return decoder.Decode(target)
}

// value converts a value to either JSON or bytes.
func (c *call) value(value any) (text *C.char, content unsafe.Pointer, size C.size_t) {
	switch value := value.(type) {
	case []byte:
		return nil, c.keep(C.CBytes(value)), C.size_t(len(value))
	case *[]byte:
		if value != nil {
			return c.value(*value)
		}
	case string:
		// encoding/json would replace the wrong bytes.
		if !utf8.ValidString(value) {
			return c.value([]byte(value))
		}
	}
	encoded, err := json.Marshal(value)
	if err != nil {
		c.reject(err.Error(), err)
	}
	return c.text("the value", string(encoded)), nil, 0
}

func toEntry(entry *C.plimsoll_entry_t) Entry {
	return Entry{
		Key:       C.GoString(entry.key),
		Value:     json.RawMessage(C.GoString(entry.json)),
		Version:   C.GoString(entry.version),
		ExpiresAt: toTime(entry.expires_at),
		Position:  C.GoString(entry.position),
	}
}

func toTime(seconds C.double) time.Time {
	if seconds == 0 {
		return time.Time{}
	}
	return time.UnixMilli(int64(math.Round(float64(seconds) * 1000)))
}
