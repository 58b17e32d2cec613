package plimsoll

import (
	"context"
	"errors"
	"testing"
	"time"
)

func TestCallsBeyondTheLimitBlockNoThread(t *testing.T) {
	for _, test := range []struct {
		traits traits
		limit  int
		want   error
	}{{long, 4096, ErrRateLimited}, {write, 512, context.DeadlineExceeded}} {
		for i := 0; i < test.limit; i++ {
			leave, err := admit(context.Background(), test.traits)
			if err != nil {
				t.Fatal(err)
			}
			defer leave()
		}
		ctx, cancel := context.WithTimeout(context.Background(), 500*time.Millisecond)
		defer cancel()
		if _, err := admit(ctx, test.traits); err == nil || !errors.Is(err, test.want) {
			t.Errorf("got %v, want %v", err, test.want)
		}
	}
}
