package countersign

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
)

var claimedCount = regexp.MustCompile(`take_requests\(.*, (\d+), '\{`)

// offeringPool has one connection, and offers each of its events once. An event's ID is also its contract and its token.
type offeringPool struct {
	faultyPool
	offers   []string
	borrowed atomic.Int64
}

func newOfferingPool(offers ...string) *offeringPool {
	return &offeringPool{fault: func(string) error { return nil }, offers: offers}
}

func (p *offeringPool) acquire(context.Context) (workerConn[any], error) {
	p.borrowed.Add(1)
	return p, nil
}

func (p *offeringPool) release() { p.borrowed.Add(-1) }

func (p *offeringPool) query(_ context.Context, statement string) (rows [][]string, err error) {
	match := claimedCount.FindStringSubmatch(statement)
	if err := p.call(statement); err != nil || match == nil {
		return nil, err
	}

	p.Lock()
	defer p.Unlock()
	for most, _ := strconv.Atoi(match[1]); len(rows) < most && len(p.offers) > 0; p.offers = p.offers[1:] {
		event := fmt.Sprintf(`{"eventId":%q,"contractId":%[1]q,"payload":{}}`, p.offers[0])
		rows = append(rows, []string{p.offers[0], "60000", base64.StdEncoding.EncodeToString([]byte(event)) + " {}"})
	}
	return rows, nil
}

// run stops the worker after the duration, and returns how long that stop took.
func (p *offeringPool) run(t *testing.T, duration time.Duration, concurrency int, handlers ...Route[any]) time.Duration {
	ctx, cancel := context.WithTimeout(t.Context(), duration)
	defer cancel()
	stoppedAt, set := time.Now().Add(duration), Handlers[any](handlers)

	if err := runWorker(ctx, Inbox{Consumer: "billing"}, p, set, set.apply, RunOptions{Concurrency: concurrency}); err != nil {
		t.Error(err)
	}
	return time.Since(stoppedAt)
}

func (p *offeringPool) expect(t *testing.T, counts map[string]int) {
	t.Helper()
	for part, want := range counts {
		if got := p.count(part); got != want {
			t.Errorf("%d calls of %s, want %d", got, part, want)
		}
	}
}

func TestOutsideHandlersHoldNoConnectionAndRenewTheirClaimsWhileStopping(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := newOfferingPool(slices.Repeat([]string{"mail"}, 201)...)
		var started atomic.Int64
		time.AfterFunc(time.Second, func() {
			if started.Load() != 200 || pool.borrowed.Load() != 0 {
				t.Errorf("%d handlers have started, with %d connections", started.Load(), pool.borrowed.Load())
			}
		})

		pool.run(t, 5*time.Second, 200, OnContractOutsideTransaction[any]("mail", func(context.Context, Event) error {
			started.Add(1)
			time.Sleep(21 * time.Second)
			return nil
		}))
		pool.expect(t, map[string]int{"complete_request": 200, "0, '{mail}'": 10, "begin": 0})
	})
}

func TestAFailedCompletionIsRepeatedUntilTheRequestIsGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		pool := newOfferingPool("mail")
		pool.fault = func(call string) error {
			if !strings.Contains(call, "complete_request") {
				return nil
			}
			if pool.count("complete_request") < 3 {
				return errors.New("connection refused")
			}
			return &pgconn.PgError{Code: lostRequest}
		}

		pool.run(t, time.Minute, 1, OnContractOutsideTransaction[any]("mail", func(context.Context, Event) error { return nil }))
		pool.expect(t, map[string]int{"complete_request": 3})
	})
}

func TestAStopCancelsTheHandlersAfterItsTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		outside := func(contract string, then func() error) Route[any] {
			return OnContractOutsideTransaction[any](contract, func(ctx context.Context, _ Event) error {
				<-ctx.Done()
				return then()
			})
		}

		pool := newOfferingPool("cancelled", "returns", "rejects", "stubborn", "inside")
		took := pool.run(t, time.Second, 5,
			outside("cancelled", func() error { return context.Canceled }),
			outside("returns", func() error { return nil }),
			outside("rejects", func() error { return Reject("bounced") }),
			outside("stubborn", func() error { <-t.Context().Done(); return nil }),
			OnContract("inside", func(ctx context.Context, _ any, _ Event) error { <-ctx.Done(); return ctx.Err() }))

		if took != defaultStopTimeout+stopGrace {
			t.Errorf("the stop took %v", took)
		}
		pool.expect(t, map[string]int{
			"release_request('cancelled')": 1, "complete_request('returns')": 1, "reject_request('rejects'": 1, "('stubborn'": 0,
			"discard": 1, "release_request('inside')": 1, "report_failure": 0,
		})
	})
}
