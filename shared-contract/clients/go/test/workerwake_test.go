package test

import (
	"crypto/rand"
	"fmt"
	"strings"
	"testing"
	"time"

	"countersign"
)

func TestWorkerListens(t *testing.T) {
	d := newDatabase(t, "destinations.shop.topic = 'shop'")

	// startBusy runs a worker, and returns once it has been idle and then has started a handler that lasts.
	startBusy := func(t *testing.T, connections int) workerTest {
		w := workerTest{t, d, runWithPgx, "billing-" + strings.ToLower(rand.Text()), nil}
		started := make(chan struct{})
		w.start(connections, func(func(string) error, countersign.TypedEvent[Placed]) error {
			close(started)
			<-t.Context().Done()
			return nil
		})

		for w.column(fmt.Sprintf("SELECT 1 FROM countersign.inbox_handler WHERE consumer_id = '%s'", w.name)) == "{}" {
			time.Sleep(20 * time.Millisecond)
		}
		w.offer("a", 1, 1, "1 minute")
		<-started
		return w
	}

	// claimsInOneSecond samples the start times of the worker's statements.
	claimsInOneSecond := func(w workerTest) int {
		starts := map[string]bool{}
		for range 50 {
			starts[w.column(fmt.Sprintf("SELECT max(query_start) FROM pg_stat_activity WHERE application_name = '%s'", w.name))] = true
			time.Sleep(20 * time.Millisecond)
		}
		return len(starts)
	}

	t.Run("instead of polling while a handler runs", func(t *testing.T) {
		if claims := claimsInOneSecond(startBusy(t, 4)); claims > 8 {
			t.Fatalf("%d claims in a second", claims)
		}
	})

	t.Run("not on the pool's last connection", func(t *testing.T) {
		if claims := claimsInOneSecond(startBusy(t, 2)); claims <= 8 {
			t.Fatalf("only %d claims in a second", claims)
		}
	})
}
