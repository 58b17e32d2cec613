package plimsoll_test

// These tests cover what is special to Go. The conformance cases cover the operations themselves.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"plimsoll"
)

var ctx = context.Background()

func TestMain(m *testing.M) {
	if config := os.Getenv("PLIMSOLL_TEST_PEER"); config != "" {
		must(plimsoll.Open(ctx, config))
		must(io.ReadAll(os.Stdin))
		return
	}
	folder := must(os.MkdirTemp("", "plimsoll"))
	defer os.RemoveAll(folder)
	check(os.Chdir(folder))
	m.Run()
}

func open(t *testing.T, id string) (*plimsoll.Engine, *plimsoll.Store) {
	engine := must(plimsoll.Open(ctx, ""))
	t.Cleanup(func() { engine.Close() })
	return engine, must(engine.Store(ctx, id))
}

func expect(t *testing.T, err error, outcome plimsoll.Outcome, targets ...error) {
	t.Helper()
	var failure *plimsoll.Error
	if !errors.As(fmt.Errorf("wrapped: %w", err), &failure) || failure.Outcome != outcome {
		t.Fatalf("got %#v, want the outcome %q", err, outcome)
	}
	for _, target := range targets {
		if !errors.Is(err, target) {
			t.Fatalf("got %v, want %v", err, target)
		}
	}
}

func errorOf[T any](_ T, err error) error { return err }

func within(t *testing.T, timeout time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	t.Cleanup(cancel)
	return ctx
}

func parallel(count int, body func(int)) {
	var group sync.WaitGroup
	group.Add(count)
	for i := 0; i < count; i++ {
		go func(i int) {
			defer group.Done()
			body(i)
		}(i)
	}
	group.Wait()
}

func TestValuesComeBackWithTheirType(t *testing.T) {
	_, store := open(t, "app:cache")
	type record struct {
		Rows  []int64
		Owner *string
		Blob  []byte
	}
	for _, value := range []any{
		int64(math.MaxInt64), int64(math.MinInt64), 0.1, 1e20, math.MaxFloat64, "<a>\x00", "\xff",
		[]byte{}, []byte("text"), []byte{0, 255}, record{[]int64{}, nil, []byte{1}},
		map[string]any{"n": json.Number("9007199254740993")},
	} {
		check(store.Set(ctx, "put", value))
		must(store.Transact(ctx, plimsoll.OpPut("transact", value)))
		for _, key := range []string{"put", "transact"} {
			target := reflect.New(reflect.TypeOf(value))
			check(store.Get(ctx, key, target.Interface()))
			if got := target.Elem().Interface(); !reflect.DeepEqual(got, value) {
				t.Errorf("%s: got %#v, want %#v", key, got, value)
			}
		}
	}
}

func TestWrongArgumentsAreInvalidAndWriteNothing(t *testing.T) {
	_, store := open(t, "app:cache")
	cycle := map[string]any{}
	cycle["self"] = cycle
	for _, err := range []error{
		store.Set(ctx, "a\x00b", 1),
		store.Set(ctx, "\xff", 1),
		store.Set(ctx, "a", nil),
		store.Set(ctx, "a", math.NaN()),
		store.Set(ctx, "a", uint64(math.MaxUint64)),
		store.Set(ctx, "a", cycle),
		store.Set(ctx, "a", 1, plimsoll.IfVersion("")),
		store.Set(ctx, "a", 1, plimsoll.Prefix("a")),
		store.Set(ctx, "a", 1, plimsoll.Wait(0)),
		errorOf(store.Transact(ctx, plimsoll.OpPut("a", 1), plimsoll.OpPut("b", cycle))),
		errorOf(store.Transact(ctx, plimsoll.Op{})),
		errorOf(store.Transact(ctx, plimsoll.OpCheck("a", plimsoll.Option{}))),
		errorOf(store.Lock(ctx, "a", plimsoll.Wait(-1))),
	} {
		expect(t, err, plimsoll.OutcomeNone, plimsoll.ErrInvalid)
	}
	expect(t, errorOf(store.List(ctx, plimsoll.Limit(-1))), "", plimsoll.ErrInvalid)
	expect(t, errorOf(store.Resolve(ctx, nil)), "", plimsoll.ErrInvalid)
	if page := must(store.List(ctx)); len(page.Items) > 0 {
		t.Errorf("the store has %v", page.Items)
	}

	check(store.Set(ctx, "a", "text"))
	var mismatch *json.UnmarshalTypeError
	if err := store.Get(ctx, "a", new(int)); !errors.As(err, &mismatch) {
		t.Errorf("got %v, want the error of encoding/json", err)
	}
	expect(t, store.Get(ctx, "a", (*[]byte)(nil)), "", plimsoll.ErrInvalid)
}

func TestContextEndsEachWait(t *testing.T) {
	_, store := open(t, "app:cache")
	lock := must(store.Lock(ctx, "lock"))
	watch := must(store.Watch(ctx, plimsoll.Prefix("k")))
	for _, wait := range []func(context.Context) error{
		lock.Lost,
		func(ctx context.Context) error { return errorOf(watch.Next(ctx)) },
		func(ctx context.Context) error { return errorOf(store.Lock(ctx, "lock")) },
	} {
		if err := wait(within(t, 20*time.Millisecond)); !errors.Is(err, context.DeadlineExceeded) || !errors.Is(err, plimsoll.ErrTimeout) {
			t.Errorf("after the deadline: %v", err)
		}
		canceled, cancel := context.WithCancel(ctx)
		time.AfterFunc(20*time.Millisecond, cancel)
		if err := wait(canceled); !errors.Is(err, context.Canceled) || !errors.Is(err, plimsoll.ErrCanceled) {
			t.Errorf("after cancel: %v", err)
		}
	}

	ended := within(t, 0)
	expect(t, store.Set(ended, "k", 1), plimsoll.OutcomeNone, context.DeadlineExceeded)
	_ = lock.Release(ended)
	must(store.Lock(ctx, "lock", plimsoll.Wait(20*time.Second)))
	check(lock.Release(ctx))
}

func TestWatchLosesNoChangeToDeadlines(t *testing.T) {
	_, store := open(t, "app:cache")
	watch := must(store.Watch(ctx))
	const count = 300
	go func() {
		for i := 0; i < count; i++ {
			check(store.Set(ctx, "k", i))
		}
	}()
	var last plimsoll.Change
	for next, try := 0, 0; next < count; try++ {
		change, err := watch.Next(within(t, time.Duration(try%100)*5*time.Microsecond))
		if errors.Is(err, context.DeadlineExceeded) {
			continue
		}
		if last = must(change, err); string(last.Events[0].Entry.Value) != fmt.Sprint(next) {
			t.Fatalf("got %s, want %d", last.Events[0].Entry.Value, next)
		}
		next++
	}
	check(watch.Close())
	if _, err := watch.Next(ctx); err != io.EOF || watch.Position() != last.Revision {
		t.Errorf("got %v at %q, want EOF at %q", err, watch.Position(), last.Revision)
	}
}

func TestLockKeepsACounterOfManyGoroutinesExact(t *testing.T) {
	_, store := open(t, "app:cache")
	check(store.Set(ctx, "count", 0))
	parallel(30, func(int) {
		lock := must(store.Lock(ctx, "lock"))
		var count int
		check(store.Get(ctx, "count", &count))
		check(store.Set(ctx, "count", count+1))
		check(lock.Release(ctx))
	})
	if count := must(store.Entry(ctx, "count")).Value; string(count) != "30" {
		t.Errorf("the count is %s", count)
	}
}

func TestCloseRacesWithCalls(t *testing.T) {
	for round := 0; round < 20; round++ {
		engine, store := open(t, []string{"app:cache", "app:deployments"}[round%2])
		key := fmt.Sprint("lock", round)
		lock, watch := must(store.Lock(ctx, key)), must(store.Watch(ctx))
		calls := []func() error{
			func() error { return store.Set(ctx, "k", 1) },
			func() error { return errorOf(store.List(ctx)) },
			func() error { return errorOf(engine.Store(ctx, "app:records")) },
			func() error { return errorOf(store.Lock(ctx, key)) },
			func() error { return errorOf(watch.Next(ctx)) },
			func() error { return lock.Lost(ctx) },
			func() error {
				watch, err := store.Watch(ctx)
				if err == nil {
					go watch.Close()
					watch.Position()
				}
				return err
			},
			func() error {
				time.Sleep(time.Duration(round) * time.Millisecond)
				check(engine.Close())
				return io.EOF
			},
		}
		parallel(3*len(calls), func(i int) {
			for calls[i%len(calls)]() == nil {
			}
		})
		expect(t, store.Set(ctx, "k", 1), plimsoll.OutcomeNone, plimsoll.ErrUnavailable)
		expect(t, lock.Lost(ctx), "", plimsoll.ErrCanceled)
	}
}

func TestCloseLeavesNoFileOpen(t *testing.T) {
	count := func() int { return len(must(os.ReadDir("/dev/fd"))) }
	before := count()
	for i := 0; i < 10; i++ {
		engine, store := open(t, "app:cache")
		must(store.Watch(ctx))
		must(store.Lock(ctx, "lock"))
		check(engine.Close())
	}
	for deadline := time.Now().Add(20 * time.Second); count() > before; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("%d files are open, and %d were before", count(), before)
		}
	}
}

// startPair starts a cluster of this process and a child, which needs both for a write.
func startPair(t *testing.T) (*plimsoll.Store, *os.Process) {
	folder := t.TempDir()
	check(os.WriteFile(filepath.Join(folder, "secret"), []byte(fmt.Sprintf("%064d", time.Now().UnixNano())), 0o600))
	listeners := []net.Listener{must(net.Listen("tcp", "127.0.0.1:0")), must(net.Listen("tcp", "127.0.0.1:0"))}
	var configs []string
	for i, listener := range listeners {
		configs = append(configs, filepath.Join(folder, fmt.Sprint(i, ".yaml")))
		check(os.WriteFile(configs[i], []byte(fmt.Sprintf(`
version: "1.0"
namespace: app
entries: [{name: shared, kind: store.kv.raft, namespace: shared, lifecycle: {auto_start: true}}]
cluster:
  enabled: true
  name: n%d
  secret_file: secret
  membership: {bind_addr: 127.0.0.1, bind_port: %d, join_addrs: ["%s"]}
  raft: {data_dir: n%[1]d, bootstrap_expect: 2}
`, i, listener.Addr().(*net.TCPAddr).Port, listeners[1-i].Addr())), 0o600))
		check(listener.Close())
	}

	peer := exec.Command(must(os.Executable()))
	peer.Env, peer.Stderr = append(os.Environ(), "PLIMSOLL_TEST_PEER="+configs[1]), os.Stderr
	must(peer.StdinPipe())
	check(peer.Start())
	t.Cleanup(func() { _, _ = peer.Process.Kill(), peer.Wait() })
	engine := must(plimsoll.Open(ctx, configs[0]))
	t.Cleanup(func() { engine.Close() })
	store := must(engine.Store(ctx, "app:shared"))
	for start := within(t, time.Minute); store.Set(start, "ready", true) != nil; {
		check(start.Err())
	}
	return store, peer.Process
}

func TestWriteWithoutQuorumHasUnknownOutcomeAndResolves(t *testing.T) {
	store, peer := startPair(t)
	check(peer.Signal(syscall.SIGSTOP))
	must(syscall.Wait4(peer.Pid, nil, syscall.WUNTRACED, nil))
	var canceled, err error
	parallel(2, func(i int) {
		if i == 0 {
			canceled = store.Set(within(t, time.Second), "other", 1)
		} else {
			err = store.Set(ctx, "k", 1, plimsoll.IfAbsent())
		}
	})
	expect(t, canceled, plimsoll.OutcomeUnknown, context.DeadlineExceeded)
	if canceled.(*plimsoll.Error).Retryable {
		t.Error("a write in doubt is retryable")
	}
	expect(t, err, plimsoll.OutcomeUnknown)
	for _, timeout := range []time.Duration{0, 100 * time.Millisecond} {
		_, err = store.Resolve(within(t, timeout), err)
		expect(t, err, plimsoll.OutcomeUnknown)
	}

	check(peer.Signal(syscall.SIGCONT))
	var results []plimsoll.Result
	for tries := 0; err != nil && tries < 10; tries++ {
		results, err = store.Resolve(ctx, err)
	}
	if must(results, err)[0].Version != must(store.Entry(ctx, "k")).Version {
		t.Errorf("%v is not the write in the store", results)
	}
}

func TestMoreUpdatesThanThreadsTakeTurns(t *testing.T) {
	_, store := open(t, "app:cache")
	refusal := errors.New("no")
	if _, err := plimsoll.Update(ctx, store, "k", func(int, bool) (int, error) { return 1, refusal }); err != refusal {
		t.Fatal(err)
	}
	var group sync.WaitGroup
	for i := 0; i < 600; i++ {
		group.Add(1)
		go func() {
			defer group.Done()
			must(plimsoll.Update(ctx, store, "k", func(old []byte, _ bool) ([]byte, error) { return append(old, 'x'), nil }))
		}()
	}
	group.Wait()
	var value any
	if check(store.Get(ctx, "k", &value)); len(value.([]byte)) != 600 {
		t.Fatal(value)
	}
}

func TestHookLearnsThatTheNodeHasStopped(t *testing.T) {
	lines, folder := make(chan string, 100), filepath.Join(t.TempDir(), "data")
	plimsoll.OnWarning(func(level slog.Level, line string) { lines <- fmt.Sprint(level, " ", line) })
	defer plimsoll.OnWarning(nil)
	engine := must(plimsoll.OpenFolder(ctx, folder))
	defer engine.Close()
	store := must(engine.Store(ctx, "jobs"))
	check(errors.Join(store.Set(ctx, "k", 1), os.Rename(folder, folder+"-moved")))
	_ = store.Set(ctx, "k", 2)
	if line := <-lines; !strings.HasPrefix(line, "ERROR plimsoll::") {
		t.Fatal(line)
	}
}

// migrated reads an old member in place of the one that it writes.
type migrated struct{ N int }

func (m *migrated) UnmarshalJSON(text []byte) error {
	var members map[string]int
	err := json.Unmarshal(text, &members)
	m.N = members["N"] + members["old"]
	return err
}

func expectUpdate[T any](t *testing.T, stored string, change func(*T), want string) {
	t.Helper()
	_, store := open(t, "app:cache")
	check(store.Set(ctx, "k", json.RawMessage(stored)))
	must(plimsoll.Update(ctx, store, "k", func(it T, _ bool) (T, error) { change(&it); return it, nil }))
	if got := string(must(store.Entry(ctx, "k")).Value); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestUpdateKeepsWhatItsTypeCannotHold(t *testing.T) {
	type job struct {
		N     int
		Cost  float64
		Owner string `json:",omitempty"`
		Steps []job
	}
	expectUpdate(t, `{"cost":2.0,"n":1,"owner":null,"x":[]}`, func(it *job) { it.N++ }, `{"cost":2.0,"n":2,"owner":null,"x":[]}`)
	expectUpdate(t, `{"owner":"a","x":1}`, func(it *job) { it.Owner = "" }, `{"x":1}`)
	expectUpdate(t, `[{"n":1,"x":1},{"n":2,"x":2}]`, func(it *[]job) { *it = (*it)[1:] }, `[{"n":2,"x":2}]`)
	expectUpdate(t, `{"a":null,"b":1.0}`, func(it *map[string]any) { delete(*it, "a") }, `{"b":1.0}`)
	expectUpdate(t, `{"old":1}`, func(it *migrated) { it.N++ }, `{"N":2}`)
}

func TestUpdateDoesNotGuessWhichItemHasChanged(t *testing.T) {
	type member struct {
		ID   int `json:",omitempty"`
		Name string
	}
	rename := func(members *[]member) { (*members)[0].Name = "eve" }
	expectUpdate(t, `[{"name":"ann"}]`, rename, `[{"name":"eve"}]`)
	expectUpdate(t, `[{"admin":true,"id":1,"name":"ann"}]`, rename, `[{"admin":true,"id":1,"name":"eve"}]`)

	const stored = `[{"admin":true,"name":"ann"}]`
	_, store := open(t, "app:cache")
	check(store.Set(ctx, "k", json.RawMessage(stored)))
	_, err := plimsoll.Update(ctx, store, "k", func([]member, bool) ([]member, error) { return []member{{Name: "eve"}}, nil })
	if err == nil || !strings.Contains(err.Error(), "(item.admin)") {
		t.Errorf("got %v, want an error that names the hidden member", err)
	}
	if got := string(must(store.Entry(ctx, "k")).Value); got != stored {
		t.Errorf("got %s, want %s", got, stored)
	}
}
