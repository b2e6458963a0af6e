package countersign

import (
	"context"
	"encoding/base64"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

// faultyPool is its own connection. It has the faults that a real driver shows rarely, or only after a minute.
type faultyPool struct {
	sync.Mutex
	// It is called with "acquire", "begin" or a statement, and may fail in any way.
	fault func(call string) error
	calls []string
}

func (p *faultyPool) call(name string) error {
	p.Lock()
	p.calls = append(p.calls, name)
	p.Unlock()
	return p.fault(name)
}

func (p *faultyPool) count(part string) int {
	p.Lock()
	defer p.Unlock()
	return len(slices.DeleteFunc(slices.Clone(p.calls), func(call string) bool { return !strings.Contains(call, part) }))
}

func (p *faultyPool) size() (int, error)                               { return 1, nil }
func (p *faultyPool) acquire(context.Context) (workerConn[any], error) { return p, p.call("acquire") }
func (p *faultyPool) release()                                         {}
func (p *faultyPool) discard()                                         { _ = p.call("discard") }

func (p *faultyPool) query(_ context.Context, statement string) ([][]string, error) {
	if err := p.call(statement); err != nil || !strings.Contains(statement, claimFunction) || p.count("commit") > 0 {
		return nil, err
	}
	event := `{"eventId":"a","contractId":"shop.order.placed","payloadVersion":1,"payload":{}}`
	return [][]string{{"token", "15000", base64.StdEncoding.EncodeToString([]byte(event)) + " {}"}}, nil
}

func (p *faultyPool) transact(_ context.Context, _, _ string, handler func(any) error) error {
	if err := p.call("begin"); err != nil {
		return err
	}
	if err := handler(nil); err != nil {
		return err
	}
	return p.call("commit")
}

func (p *faultyPool) runFor(ctx context.Context, duration time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, duration)
	defer cancel()
	return runWorker(ctx, Inbox{Consumer: "billing"}, p, nil, func(context.Context, any, Event) error { return nil }, RunOptions{})
}

func TestWorkerOutlivesAFaultOfItsDriver(t *testing.T) {
	faults := map[string]func(context.Context){
		"panic":   func(context.Context) { panic("a bug") },
		"Goexit":  func(context.Context) { runtime.Goexit() },
		"silence": func(ctx context.Context) { <-ctx.Done(); runtime.Goexit() },
	}

	for name, fault := range faults {
		for _, call := range []string{"acquire", claimFunction, "begin"} {
			t.Run(name+" in "+call, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					pool := new(faultyPool)
					pool.fault = func(current string) error {
						if strings.Contains(current, call) && pool.count(call) == 1 {
							fault(t.Context())
						}
						return nil
					}

					err := pool.runFor(t.Context(), callLimit+time.Second)
					if err != nil || pool.count("commit") != 1 || pool.count("report_failure") != 0 {
						t.Errorf("got %v after %v", err, pool.calls)
					}
					if wasGivenBack := pool.count("release_request") == 1; wasGivenBack != (call == "begin") {
						t.Errorf("the claim was given back: %t", wasGivenBack)
					}
					if name == "silence" && call != "acquire" && pool.count("discard") != 1 {
						t.Error("the silent connection was not discarded")
					}
				})
			})
		}
	}
}

func TestWorkerWaitsAMinuteForTheSchema(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := &faultyPool{fault: func(call string) error {
			if strings.HasPrefix(call, "SELECT") {
				return &pgconn.PgError{Code: "3F000"}
			}
			return nil
		}}

		started := time.Now()
		err := pool.runFor(t.Context(), time.Hour)
		if time.Since(started) != time.Minute || SQLState(err) != "3F000" ||
			!strings.Contains(err.Error(), "run `countersign migrate`; a worker must connect to the database of `countersign serve`") {
			t.Errorf("got %v after %v", err, time.Since(started))
		}
	})
}

func TestIdleWorkerChecksItsNamesOnceAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := &faultyPool{fault: func(string) error { return nil }}
		if err := pool.runFor(t.Context(), 130*time.Second); err != nil || pool.count("check_worker") != 3 {
			t.Errorf("got %v after %d checks", err, pool.count("check_worker"))
		}
	})
}
