package plimsoll_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"plimsoll"
)

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// Compare and set: of two concurrent writers, one gets a conflict and reads again.
func ExampleStore_Put() {
	ctx := context.Background()
	engine := must(plimsoll.Open(ctx, ""))
	defer engine.Close()
	cache := must(engine.Store(ctx, "app:cache"))
	check(cache.Set(ctx, "visits", 41))

	for {
		var visits int64
		seen := must(cache.Entry(ctx, "visits"))
		check(seen.Decode(&visits))
		_, err := cache.Put(ctx, "visits", visits+1, plimsoll.IfVersion(seen.Version))
		if !errors.Is(err, plimsoll.ErrConflict) {
			fmt.Println(visits+1, err)
			break
		}
	}
	// Output: 42 <nil>
}

func ExampleStore_Transact() {
	ctx := context.Background()
	engine := must(plimsoll.Open(ctx, ""))
	defer engine.Close()
	cache := must(engine.Store(ctx, "app:cache"))
	check(cache.Set(ctx, "frozen", true))

	_, err := cache.Transact(ctx,
		plimsoll.OpPut("account:a", 70),
		plimsoll.OpCheck("frozen", plimsoll.IfAbsent()),
	)
	var failure *plimsoll.Error
	if errors.As(err, &failure) {
		fmt.Println(failure.Kind, failure.Outcome, failure.Retryable, failure.Details["index"])
	}
	// Output: AlreadyExists none false 2
}

func ExampleStore_List() {
	ctx := context.Background()
	engine := must(plimsoll.Open(ctx, ""))
	defer engine.Close()
	cache := must(engine.Store(ctx, "app:cache"))
	for _, name := range []string{"eve", "ada", "bob"} {
		check(cache.Set(ctx, "user:"+name, true))
	}

	for page := (plimsoll.Page{HasMore: true}); page.HasMore; {
		page = must(cache.List(ctx, plimsoll.Prefix("user:"), plimsoll.After(page.Cursor), plimsoll.Limit(2)))
		for _, entry := range page.Items {
			fmt.Println(entry.Key)
		}
	}
	// Output:
	// user:ada
	// user:bob
	// user:eve
}

// A watch after the position of a read misses no change.
func ExampleStore_Watch() {
	ctx := context.Background()
	engine := must(plimsoll.Open(ctx, ""))
	defer engine.Close()
	cache := must(engine.Store(ctx, "app:cache"))

	page := must(cache.List(ctx, plimsoll.Prefix("job:")))
	check(cache.Set(ctx, "job:1", "new"))
	watch := must(cache.Watch(ctx, plimsoll.Prefix("job:"), plimsoll.After(page.Position)))
	defer watch.Close()
	for _, event := range must(watch.Next(ctx)).Events {
		fmt.Printf("%s %s %s\n", event.Type, event.Key, event.Entry.Value)
	}
	// Output: put job:1 "new"
}

// The work gets a context that ends when the lock is lost.
func ExampleLock_Lost() {
	ctx := context.Background()
	engine := must(plimsoll.Open(ctx, ""))
	defer engine.Close()
	cache := must(engine.Store(ctx, "app:cache"))

	lock := must(cache.Lock(ctx, "nightly", plimsoll.TTL(time.Minute)))
	defer lock.Release(ctx)
	work, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	go func() { stop(lock.Lost(work)) }()

	must(cache.Delete(ctx, "nightly"))
	<-work.Done()
	fmt.Println(errors.Is(context.Cause(work), plimsoll.ErrConflict), lock.IsHeld())
	// Output: true false
}
