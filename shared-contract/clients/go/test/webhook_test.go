package test

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log"
	"net/http"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"countersign"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	"gorm.io/gorm"
)

const parent = "00-11111111111111111111111111111111-2222222222222222-01"

var otherSecret = strings.Repeat("B", 32)

// webhookTest posts one event, whose requests the Standard Webhooks library signs.
type webhookTest struct {
	database
	inbox        countersign.Inbox
	secret, body string
}

func (w webhookTest) signed(secret string, age time.Duration, more ...string) http.Header {
	at, header := time.Now().Add(-age), http.Header{}
	header.Set("webhook-id", "e")
	header["WEBHOOK-TIMESTAMP"] = []string{strconv.FormatInt(at.Unix(), 10)}
	header.Set("webhook-signature", "v1,AAAA "+must(must(standardwebhooks.NewWebhook(secret)).Sign("e", at, []byte(w.body))))

	for index := 0; index < len(more); index += 2 {
		header.Set(more[index], more[index+1])
	}
	return header
}

func (w webhookTest) post(header http.Header, handler func(context.Context, *sql.Tx, countersign.Event) error) string {
	handlers := countersign.Handlers[*sql.Tx]{countersign.OnContract("shop.order.placed", handler)}
	status, text, err := w.inbox.HandleWebhookSQL(ctx, w.secret, header, []byte(w.body), w.DB, handlers)
	if err != nil {
		return fmt.Sprint(status, " error: ", err)
	}
	return fmt.Sprint(status, " ", text)
}

func returning(err error) func(context.Context, *sql.Tx, countersign.Event) error {
	return func(context.Context, *sql.Tx, countersign.Event) error { return err }
}

type spanKey struct{}

// recordingTracer has a line for each ended span.
type recordingTracer struct{ ended []string }

func (r *recordingTracer) StartSpan(ctx context.Context, span countersign.Span) (context.Context, func(string)) {
	return context.WithValue(ctx, spanKey{}, span), func(errorType string) { r.ended = append(r.ended, span.Name+":"+errorType) }
}

type brokenTracer struct{ atStart bool }

func (b brokenTracer) StartSpan(ctx context.Context, _ countersign.Span) (context.Context, func(string)) {
	if b.atStart {
		panic("a bug")
	}
	return ctx, func(string) { panic("a bug") }
}

func TestHandleWebhook(t *testing.T) {
	d, output := newDatabase(t, "destinations.shop.topic = 'shop'"), new(sharedLog)
	log.SetOutput(output)
	t.Cleanup(func() { log.SetOutput(os.Stderr) })

	run := func(name string, test func(*testing.T, webhookTest)) {
		body := `{"eventId":"e","contractId":"shop.order.placed","correlationId":"c","payload":{}}`
		must(d.Exec("DELETE FROM countersign.inbox_receipt; DELETE FROM countersign.inbox_receipt_horizon"))
		t.Run(name, func(t *testing.T) { test(t, webhookTest{d, inbox, secret, body}) })
	}

	run("accepts any signature of any secret", func(t *testing.T, w webhookTest) {
		equal(t, w.post(w.signed(secret, 4*time.Minute), returning(nil)), "200 applied")
		w.secret = otherSecret + "\r\n" + secret + "\n"
		equal(t, w.post(w.signed(secret, 0), returning(nil)), "200 duplicate")
	})

	run("refuses a request that is not authentic", func(t *testing.T, w webhookTest) {
		for _, header := range []http.Header{
			nil, w.signed(otherSecret, 0), w.signed(secret, 6*time.Minute), w.signed(secret, -6*time.Minute),
			w.signed(secret, 0, "webhook-id", "other"), webhookTest{body: "{}"}.signed(secret, 0),
		} {
			text, isRefused := strings.CutPrefix(w.post(header, returning(nil)), "401 ")
			isLogged := output.has(fmt.Sprintf("WARN countersign: refused a request subscription=billing problem=%q", text))
			equal(t, []bool{isRefused, isLogged}, "[true true]")
		}
		equal(t, d.column("SELECT event_id FROM countersign.inbox_receipt"), "{}")
	})

	// Each writes an order in the transaction that it is given, and then fails or not.
	for name, post := range map[string]func(webhookTest, http.Header, error) (int, string, error){
		"GORM": func(w webhookTest, header http.Header, result error) (int, string, error) {
			return countersign.HandleWebhookGORM(ctx, inbox, secret, header, []byte(w.body), openGORM(d, false), countersign.Handlers[*gorm.DB]{
				countersign.OnContract("shop.order.placed", func(_ context.Context, tx *gorm.DB, event countersign.Event) error {
					return cmp.Or(tx.Create(&Order{ID: event.ID, Total: 7}).Error, result)
				})})
		},
		"Tx": func(w webhookTest, header http.Header, result error) (int, string, error) {
			begin := func(ctx context.Context) (*sql.Tx, error) { return d.BeginTx(ctx, nil) }
			return countersign.HandleWebhookTx(ctx, inbox, secret, header, []byte(w.body), begin, countersign.Handlers[*sql.Tx]{
				countersign.OnContract("shop.order.placed", func(_ context.Context, tx *sql.Tx, event countersign.Event) error {
					must(tx.Exec("INSERT INTO orders VALUES ($1, 7)", event.ID))
					return result
				})})
		},
	} {
		run("HandleWebhook"+name+" applies an event once", func(t *testing.T, w webhookTest) {
			must(d.Exec("DELETE FROM orders"))
			answer := func(secret string, result error) string {
				status, text, err := post(w, w.signed(secret, 0), result)
				check(err)
				return fmt.Sprint(status, " ", text, " ", d.column("SELECT id FROM orders"))
			}

			equal(t, answer(otherSecret, nil)[:3], "401")
			equal(t, answer(secret, countersign.Reject("no")), "422 rejected: no {}")
			equal(t, answer(secret, nil), "200 applied {e}")
			equal(t, answer(secret, nil), "200 duplicate {e}")
		})
	}

	run("returns an error for a malformed secret", func(t *testing.T, w webhookTest) {
		for _, w.secret = range []string{"", "hunter2", secret + "\nAAAA"} {
			equal(t, w.post(w.signed(secret, 0), returning(nil)), "500 error: "+countersign.ErrInvalidSecret.Error())
		}
	})

	run("maps failures to statuses and safe texts", func(t *testing.T, w webhookTest) {
		header := w.signed(secret, 0, "countersign-attempt", "3")
		equal(t, w.post(header, returning(fmt.Errorf("hunter2: %w", countersign.Reject("mailbox is full")))), "422 rejected: mailbox is full")
		equal(t, w.post(header, returning(countersign.RetryLater(time.Minute)))[:3], "503")
		equal(t, w.post(header, returning(errors.New("hunter2"))), "500 *errors.errorString")
		equal(t, w.post(header, returning(fmt.Errorf("%w: hunter2", countersign.ErrMalformedEvent))), "422 "+countersign.ErrMalformedEvent.Error())
		equal(t, w.post(header, func(_ context.Context, tx *sql.Tx, _ countersign.Event) error {
			_, err := tx.Exec("SELECT 'hunter2'::integer")
			return err
		}), "422 *pgconn.PgError (SQLSTATE 22P02)")

		equal(t, output.has("subscription=billing event=e contract=shop.order.placed attempt=3 permanent=true"), "true")
		equal(t, []bool{output.has("hunter2"), output.has("mailbox")}, "[false false]")
	})

	run("passes the record's time to the inbox", func(t *testing.T, w webhookTest) {
		must(d.Exec("INSERT INTO countersign.inbox_receipt_horizon VALUES ('billing', now())"))
		old := w.post(w.signed(secret, 0, "countersign-record-time", "1000"), returning(nil))
		equal(t, strings.HasPrefix(old, "422 ") && strings.Contains(old, countersign.ErrTooOld.Error()), "true")
		equal(t, w.post(w.signed(secret, 0, "countersign-record-time", "soon"), returning(nil)), "200 applied")
	})

	run("runs the handler in a span", func(t *testing.T, w webhookTest) {
		tracer, header := new(recordingTracer), w.signed(secret, 0, "traceparent", parent, "tracestate", "a=1")
		w.inbox.Tracer = tracer
		w.post(header, returning(errors.New("hunter2")))
		w.post(header, returning(countersign.RetryLater(0)))

		w.post(header, func(ctx context.Context, _ *sql.Tx, _ countersign.Event) error {
			equal(t, ctx.Value(spanKey{}), "{process billing map[messaging.destination.subscription.name:billing"+
				" messaging.message.conversation_id:c messaging.message.id:e messaging.operation.name:process"+
				" messaging.operation.type:process messaging.system:countersign] map[traceparent:"+parent+" tracestate:a=1]}")
			return nil
		})
		equal(t, tracer.ended, "[process billing:*errors.errorString process billing: process billing:]")
	})

	for _, atStart := range []bool{true, false} {
		run("survives a broken tracer", func(t *testing.T, w webhookTest) {
			w.inbox.Tracer = brokenTracer{atStart}
			equal(t, w.post(w.signed(secret, 0), returning(nil)), "200 applied")
		})
	}
}
