package test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"countersign"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"gorm.io/gorm"
)

var mailURL string

func sendReceipt(ctx context.Context, event countersign.TypedEvent[OrderPlaced]) error {
	status, err := postMail(ctx, event.ID, event.Payload.Customer)
	switch {
	case err != nil || status == http.StatusOK:
		return err
	case status == http.StatusTooManyRequests:
		return countersign.RetryLater(time.Minute)
	case status == http.StatusUnprocessableEntity:
		return countersign.Reject("the address does not exist")
	}
	return fmt.Errorf("the mail provider responded with %d", status)
}

func postMail(ctx context.Context, key, customer string) (int, error) {
	request := must(http.NewRequestWithContext(ctx, "POST", mailURL, strings.NewReader(customer)))
	request.Header.Set("Idempotency-Key", key)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0, err
	}
	return response.StatusCode, response.Body.Close()
}

// withTestDatabase returns a database that is marked for tests, and a function that appends an event for each order.
func withTestDatabase(t *testing.T) (database, *countersign.Outbox, func(orders ...string)) {
	d, outbox := withContract(t)
	tx := must(d.Begin())
	check(errors.Join(countersign.PrepareTestDatabaseSQL(ctx, tx, nil), tx.Commit()))

	return d, outbox, func(orders ...string) {
		tx := must(d.Begin())
		for _, order := range orders {
			must(placedV1.AppendSQL(ctx, outbox, tx, order, countersign.Unsequenced, Placed{1}))
		}
		check(tx.Commit())
	}
}

func TestAnOutsideHandlerRunsWithoutATransactionUntilItHasSucceeded(t *testing.T) {
	d := newDatabase(t, "destinations.shop.topic = 'shop'")
	statuses, seen := []int{429, 422, 500, 200}, []string{}
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(statuses[len(seen)])
		seen = append(seen, r.Header.Get("Idempotency-Key")+d.column("SELECT event_id FROM countersign.inbox_receipt")+
			d.column("SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND state = 'idle in transaction'"))
	}))
	defer provider.Close()
	mailURL = provider.URL

	handlers := countersign.Handlers[*sql.Tx]{countersign.OnOutsideTransaction[*sql.Tx](orderPlaced, sendReceipt)}
	event := webhookEvent("shop.order.placed", 1, `{"customer":"Ada"}`, countersign.EventID("e"))
	var results []string
	for range 5 {
		isNew, err := inbox.DispatchSQL(ctx, d.DB, event, handlers)
		results = append(results, fmt.Sprintf("%t %T %t;", isNew, err, countersign.IsPermanentFailure(err)))
	}
	equal(t, results, "[false *countersign.RetryLaterError false; false *countersign.RejectError true;"+
		" false *errors.errorString false; true <nil> false; false <nil> false;]")

	event.Content = []byte("other")
	_, err := inbox.DispatchSQL(ctx, d.DB, event, handlers)
	equal(t, errors.Is(err, countersign.ErrIdentityCollision), "true")
	equal(t, seen, "[e{}{} e{}{} e{}{} e{}{}]")

	t.Run("an event is too old only before its handler has run", func(t *testing.T) {
		purge := countersign.Handlers[*sql.Tx]{countersign.OnContractOutsideTransaction[*sql.Tx]("shop.order.placed",
			func(context.Context, countersign.Event) error {
				_, err := d.Exec("INSERT INTO countersign.inbox_receipt_horizon VALUES ('billing', now())")
				return err
			})}

		event.ID, event.WrittenAt = "old", time.Unix(1, 0)
		isNew, err := inbox.DispatchSQL(ctx, d.DB, event, purge)
		equal(t, []any{isNew, err}, "[true <nil>]")

		event.ID = "other"
		_, err = inbox.DispatchSQL(ctx, d.DB, event, purge)
		equal(t, errors.Is(err, countersign.ErrTooOld), "true")
	})
}

func TestRunHandlers(t *testing.T) {
	d, outbox, place := withTestDatabase(t)
	orders := func(events []countersign.Event, err error) (names []string) {
		check(err)
		for _, event := range events {
			names = append(names, event.AggregateID)
		}
		return names
	}

	t.Run("runs appended, caused and scheduled events in order", func(t *testing.T) {
		db, handlers := d.DB, countersign.Handlers[*sql.Tx]{countersign.On(placedV1,
			func(ctx context.Context, tx *sql.Tx, event countersign.TypedEvent[Placed]) error {
				if event.AggregateID == "a" {
					must(placedV1.ScheduleSQL(ctx, outbox, tx, farFuture, "reminder", event.Payload))
					must(placedV1.AppendSQL(ctx, outbox, tx, "caused", 1, event.Payload, countersign.CausedBy(event.Event)))
				}
				return nil
			})}

		place("a", "b")
		equal(t, orders(countersign.RunHandlersSQL(ctx, inbox, db, handlers, countersign.RunHandlersOptions{Limit: 3})), "[a b caused]")
		applied, err := countersign.RunHandlersSQL(ctx, inbox, db, handlers, countersign.RunHandlersOptions{Scheduled: true})
		equal(t, orders(applied, err), "[reminder]")
	})

	t.Run("returns a handler's error", func(t *testing.T) {
		place("c")
		handlers := countersign.Handlers[*gorm.DB]{countersign.OnContract("shop.order.placed",
			func(context.Context, *gorm.DB, countersign.Event) error { return countersign.Reject("bounced") })}
		_, err := countersign.RunHandlersGORM(ctx, inbox, openGORM(d, false), handlers, countersign.RunHandlersOptions{})
		equal(t, err, "rejected: bounced")
	})

	t.Run("stops handlers that append for ever", func(t *testing.T) {
		pool := must(pgxpool.New(ctx, d.url))
		defer pool.Close()
		handlers := countersign.Handlers[pgx.Tx]{countersign.OnContract("shop.order.placed",
			func(context.Context, pgx.Tx, countersign.Event) error { place("again"); return nil })}

		applied, err := countersign.RunHandlers(ctx, inbox, pool, handlers, countersign.RunHandlersOptions{Limit: 3})
		equal(t, []any{len(applied), errors.Is(err, countersign.ErrTooManyEvents), strings.Contains(err.Error(), "limit of 3")}, "[3 true true]")
	})
}
