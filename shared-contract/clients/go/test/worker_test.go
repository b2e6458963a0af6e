package test

import (
	"bytes"
	"context"
	"crypto/rand"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"countersign"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/uptrace/bun/driver/pgdriver"
)

// workHandler is a worker's handler in any driver.
type workHandler func(exec func(statement string) error, event countersign.TypedEvent[Placed]) error

// runFunc runs a worker on a new pool with that many connections.
type runFunc func(ctx context.Context, inbox countersign.Inbox, url string, connections int, handler workHandler) error

var (
	placedV1  = countersign.EventType[Placed]{Contract: "shop.order.placed", Version: 1}
	fourSlots = countersign.RunOptions{Concurrency: 4}
)

func runWithPgx(ctx context.Context, inbox countersign.Inbox, url string, connections int, handler workHandler) error {
	config := must(pgxpool.ParseConfig(url))
	config.MaxConns = int32(connections)
	pool := must(pgxpool.NewWithConfig(ctx, config))
	defer pool.Close()

	return inbox.Run(ctx, pool, countersign.Handlers[pgx.Tx]{countersign.On(placedV1,
		func(ctx context.Context, tx pgx.Tx, event countersign.TypedEvent[Placed]) error {
			return handler(func(statement string) error { _, err := tx.Exec(ctx, statement); return err }, event)
		})}, fourSlots)
}

func runWithSQL(open func(url string) *sql.DB) runFunc {
	return func(ctx context.Context, inbox countersign.Inbox, url string, connections int, handler workHandler) error {
		db := open(url)
		defer db.Close()
		db.SetMaxOpenConns(connections)

		return inbox.RunSQL(ctx, db, countersign.Handlers[*sql.Tx]{countersign.On(placedV1,
			func(ctx context.Context, tx *sql.Tx, event countersign.TypedEvent[Placed]) error {
				return handler(func(statement string) error { _, err := tx.ExecContext(ctx, statement); return err }, event)
			})}, fourSlots)
	}
}

var workerDrivers = map[string]runFunc{
	"pgx":              runWithPgx,
	"database/sql pgx": runWithSQL(func(url string) *sql.DB { return must(sql.Open("pgx", url)) }),
	"database/sql pq":  runWithSQL(func(url string) *sql.DB { return must(sql.Open("postgres", url)) }),
	"database/sql wrapped": runWithSQL(func(url string) *sql.DB {
		return sql.OpenDB(wrappingConnector{stdlib.GetConnector(*must(pgx.ParseConfig(url)))})
	}),
	"database/sql bun": runWithSQL(func(url string) *sql.DB {
		return sql.OpenDB(pgdriver.NewConnector(pgdriver.WithDSN(url), pgdriver.WithInsecure(true)))
	}),
}

// wrappingConnector hides its driver's connections, as one that adds tracing does.
type wrappingConnector struct{ driver.Connector }

type wrappedConn interface {
	driver.Conn
	driver.ConnBeginTx
	driver.ExecerContext
	driver.QueryerContext
}

func (c wrappingConnector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return struct{ wrappedConn }{conn.(wrappedConn)}, nil
}

// workerTest plays the part of serve for a subscription of its own.
type workerTest struct {
	*testing.T
	database
	run  runFunc
	name string
	log  *sharedLog
}

type sharedLog struct {
	sync.Mutex
	text bytes.Buffer
}

func (l *sharedLog) Write(line []byte) (int, error) {
	l.Lock()
	defer l.Unlock()
	return l.text.Write(line)
}

func (l *sharedLog) has(text string) bool {
	l.Lock()
	defer l.Unlock()
	return strings.Contains(l.text.String(), text)
}

// offer offers an event of shop.order.placed, and keeps the offer from expiring.
func (w workerTest) offer(id string, version int, total any, timeout string) {
	w.offerContract("shop.order.placed", id, version, total, timeout)
}

func (w workerTest) offerContract(contract, id string, version int, total any, timeout string) {
	body := fmt.Sprintf(`{"eventId":%q,"contractId":%q,"payloadVersion":%d,"payload":{"total":%v}}`, id, contract, version, total)
	tx := must(w.Begin())
	must(tx.Exec(`SELECT countersign.offer_requests($1, 0, NULL, $2::interval, '{system}', ARRAY[$3], ARRAY[$4],
		ARRAY[sha256($5)], '{NULL}', '{"{}"}', ARRAY[$5])`, w.name, timeout, id, contract, []byte(body)))
	must(tx.Exec("UPDATE countersign.inbox_request SET expires_at = 'infinity' WHERE consumer_id = $1 AND event_id = $2", w.name, id))
	check(tx.Commit())
}

// start runs a worker that has only the consumer's role. The result stops it and waits.
func (w workerTest) start(connections int, handler workHandler) func() {
	running, cancel := context.WithCancel(ctx)
	ended := make(chan error, 1)
	go func() {
		ended <- w.run(running, countersign.Inbox{Consumer: w.name}, w.urlFor("countersign_consumer"), connections, handler)
	}()

	stop := sync.OnceFunc(func() { cancel(); equal(w.T, <-ended, "<nil>") })
	w.Cleanup(stop)
	return stop
}

func (w workerTest) urlFor(role string) string {
	return w.url + "?sslmode=disable&role=" + role + "&application_name=" + w.name
}

func (w workerTest) write(exec func(string) error, event countersign.TypedEvent[Placed]) error {
	return exec(fmt.Sprintf("INSERT INTO effects VALUES ('%s', '%s', %d)", w.name, event.ID, event.Payload.Total))
}

func (w workerTest) rows(column, table string) string {
	return w.column(fmt.Sprintf("SELECT %s FROM %s WHERE consumer_id = '%s' ORDER BY event_id", column, table, w.name))
}

func (w workerTest) await(column, table, want string) {
	w.Helper()
	for deadline := time.Now().Add(20 * time.Second); w.rows(column, table) != want; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			w.Fatalf("%s: got %s, want %s", table, w.rows(column, table), want)
		}
	}
}

// awaitApplied waits for exactly these effects and inbox rows.
func (w workerTest) awaitApplied(ids string) {
	w.Helper()
	w.await("event_id", "effects", ids)
	equal(w.T, w.rows("event_id", "countersign.inbox_consumption"), ids)
}

var workerCases = map[string]func(workerTest){
	"applies each event once, with its inbox row": func(w workerTest) {
		w.offer("a", 1, 7, "1 minute")
		w.offer("b", 1, 8, "1 minute")
		w.offerContract("shop.order.paid", "other", 1, 9, "1 minute")
		stop := w.start(4, w.write)

		w.awaitApplied("{a,b}")
		stop()
		equal(w.T, w.rows("total", "effects"), "{7,8}")
		equal(w.T, w.rows("event_id || ':' || is_claimed", "countersign.inbox_request"), "{other:false}")
	},
	"gives a handler no connection that still listens": func(w workerTest) {
		w.start(2, func(exec func(string) error, event countersign.TypedEvent[Placed]) error {
			return errors.Join(exec("SELECT 1 / (1 - count(*)) FROM pg_listening_channels()"), w.write(exec, event))
		})

		var ids []string
		for _, id := range []string{"a", "b", "c"} {
			w.offer(id, 1, 1, "1 minute")
			ids = append(ids, id)
			w.awaitApplied("{" + strings.Join(ids, ",") + "}")
		}
	},
	"reads an event that is too large for its claim": func(w workerTest) {
		w.offer("a", 1, "7"+strings.Repeat(" ", 100_000), "1 minute")
		w.start(1, w.write)
		w.awaitApplied("{a}")
	},
	"records failures with their text": func(w workerTest) {
		failures := []struct {
			id      string
			version int
			total   any
			want    string
		}{
			{"aborted", 1, 1, "false the handler continued after an error"},
			{"commit", 1, 1, "false the handler committed or rolled back"},
			{"constraint", 1, -1, "true .*effects_total_check"},
			{"error", 1, 1, "false Ada's card\uFFFD\uFFFD was declined"},
			{"panic", 1, 1, "false the handler panicked: Ada"},
			{"payload", 1, `"Ada"`, "true .*payload/total: expected int"},
			{"rollback", 1, 1, "false the handler committed or rolled back"},
			{"version", 2, 1, "false no handler for version 2 of shop.order.placed"},
			{"withdrawn", 1, 1, "false .*expired or was withdrawn"},
		}
		var matches []string
		for _, failure := range failures {
			w.offer(failure.id, failure.version, failure.total, "1 minute")
			matches = append(matches, fmt.Sprintf("WHEN '%s' THEN $$^%s$$", failure.id, failure.want))
		}
		must(w.Exec(`INSERT INTO countersign.inbox_consumption (consumer_id, effect_generation, tenant_scope, event_id, envelope_sha256)
			VALUES ($1, 0, 'system', 'withdrawn', sha256(''))`, w.name))

		w.start(2, func(exec func(string) error, event countersign.TypedEvent[Placed]) error {
			if err := w.write(exec, event); err != nil {
				return err
			}
			switch event.ID {
			case "aborted":
				_ = exec("SELECT 1 / 0")
			case "commit", "rollback":
				return exec(event.ID)
			case "error":
				return errors.New("Ada's card\x00\xff was declined")
			case "panic":
				panic("Ada")
			}
			return nil
		})

		w.await("CASE WHEN is_permanent || ' ' || excerpt ~ CASE event_id "+strings.Join(matches, " ")+" END THEN 'ok' ELSE excerpt END",
			"countersign.inbox_request", "{ok,ok,ok,ok,ok,ok,ok,ok,ok}")
		equal(w.T, w.rows("event_id", "effects")+w.rows("event_id", "countersign.inbox_consumption"), "{}{withdrawn}")
		equal(w.T, []bool{w.log.has(w.name + " event=error contract=shop.order.placed attempt=0 permanent=false"), w.log.has("Ada")}, "[true false]")
		equal(w.T, []bool{w.log.has("permanent=true type=ErrInvalidPayload"),
			w.log.has("permanent=false type=ErrMissingHandler"), w.log.has(`error="no handler for version 2`)}, "[true true true]")
	},
	"frees the slot and the connection of a handler that hangs": func(w workerTest) {
		entered, late := make(chan bool, 1), make(chan error, 1)
		hanging, resume := context.WithCancel(ctx)
		defer resume()
		w.offer("hangs", 1, 1, "500 ms")
		stop := w.start(1, func(exec func(string) error, event countersign.TypedEvent[Placed]) error {
			if event.ID == "hangs" {
				entered <- true
				<-hanging.Done()
				late <- w.write(exec, event)
				return nil
			}
			return w.write(exec, event)
		})
		waitUntil(w.T, func() bool { return len(entered) > 0 })

		w.offer("next", 1, 1, "1 minute")
		w.awaitApplied("{next}")
		stop()
		resume()
		equal(w.T, <-late != nil, "true")
		equal(w.T, w.rows("is_permanent", "countersign.inbox_request"), "{NULL}")
	},
	"claims no more than the pool can run": func(w workerTest) {
		for _, id := range []string{"a", "b", "c"} {
			w.offer(id, 1, 1, "1 minute")
		}
		w.start(1, func(exec func(string) error, event countersign.TypedEvent[Placed]) error {
			equal(w.T, strings.Count(w.rows("is_claimed", "countersign.inbox_request"), "t"), "1")
			return w.write(exec, event)
		})
		w.awaitApplied("{a,b,c}")
	},
	"stops claiming, and waits for running handlers": func(w workerTest) {
		for _, id := range []string{"a", "b", "c", "d", "e"} {
			w.offer(id, 1, 1, "1 minute")
		}
		var entered atomic.Int32
		resume := make(chan bool)
		stop := w.start(5, func(exec func(string) error, event countersign.TypedEvent[Placed]) error {
			entered.Add(1)
			<-resume
			return w.write(exec, event)
		})
		waitUntil(w.T, func() bool { return entered.Load() >= 4 })

		time.AfterFunc(200*time.Millisecond, func() { close(resume) })
		stop()
		equal(w.T, w.rows("event_id", "effects"), "{a,b,c,d}")
		equal(w.T, w.rows("is_claimed", "countersign.inbox_request"), "{f}")
	},
	"records verdicts": func(w workerTest) {
		w.offer("later", 1, 1, "1 minute")
		w.offer("rejected", 1, 1, "1 minute")
		w.start(1, func(exec func(string) error, event countersign.TypedEvent[Placed]) error {
			verdicts := map[string]error{"later": countersign.RetryLater(10 * time.Minute), "rejected": countersign.Reject("Ada")}
			return errors.Join(w.write(exec, event), verdicts[event.ID])
		})

		w.await("concat_ws(' ', postponed_for, is_final, excerpt ~ 'Ada')", "countersign.inbox_request JOIN countersign.inbox_claim USING (token)",
			`{"00:10:00 f f","t t"}`)
		equal(w.T, []any{w.rows("event_id", "effects"), w.log.has("Ada")}, "[{} false]")
	},
	"recovers from database errors": func(w workerTest) {
		must(w.Exec("INSERT INTO outages VALUES ($1)", w.name))
		w.offer("a", 1, 1, "1 minute")
		w.start(2, w.write)
		waitUntil(w.T, func() bool { return w.log.has("will retry subscription=" + w.name) })

		must(w.Exec("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = $1", w.name))
		must(w.Exec("DELETE FROM outages WHERE consumer_id = $1", w.name))
		w.awaitApplied("{a}")
	},
}

func TestWorker(t *testing.T) {
	d, output := newDatabase(t, "destinations.shop.topic = 'shop'"), new(sharedLog)
	must(d.Exec(`CREATE TABLE effects (consumer_id text, event_id text, total integer CHECK (total >= 0));
		GRANT INSERT ON effects TO countersign_consumer;
		CREATE TABLE outages (consumer_id text);
		CREATE FUNCTION is_up(name text) RETURNS boolean RETURN NOT EXISTS (SELECT FROM outages WHERE consumer_id = name);
		ALTER TABLE countersign.inbox_handler ADD CHECK (is_up(consumer_id))`))
	log.SetOutput(output)
	t.Cleanup(func() { log.SetOutput(os.Stderr) })
	newTest := func(t *testing.T, run runFunc) workerTest {
		return workerTest{t, d, run, "billing-" + strings.ToLower(rand.Text()), output}
	}

	t.Run("drivers", func(t *testing.T) {
		for driver, run := range workerDrivers {
			t.Run(driver, func(t *testing.T) {
				t.Parallel()
				for name, test := range workerCases {
					t.Run(name, func(t *testing.T) { test(newTest(t, run)) })
				}
			})
		}
	})

	limited, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	t.Run("one function takes every contract", func(t *testing.T) {
		w, pool := newTest(t, nil), must(pgxpool.New(ctx, d.url))
		defer pool.Close()
		inbox := countersign.Inbox{Consumer: w.name}

		w.offerContract("shop.order.paid", "a", 3, 1, "1 minute")
		running, stop := context.WithCancel(limited)
		check(inbox.RunFunc(running, pool, func(context.Context, pgx.Tx, countersign.Event) error { stop(); return nil }, fourSlots))
		w.offerContract("shop.order.sent", "b", 3, 1, "1 minute")
		running, stop = context.WithCancel(limited)
		check(inbox.RunFuncSQL(running, d.DB, func(context.Context, *sql.Tx, countersign.Event) error { stop(); return nil }, fourSlots))
		equal(t, w.rows("event_id", "countersign.inbox_consumption"), "{a,b}")
	})

	t.Run("completes an outside handler, and gives a cancelled one back", func(t *testing.T) {
		w, entered := newTest(t, nil), make(chan bool, 2)
		w.offer("returns", 1, 1, "1 minute")
		w.offer("waits", 1, 1, "1 minute")
		running, stop := context.WithCancel(limited)
		go func() { <-entered; <-entered; stop() }()

		route := countersign.OnOutsideTransaction[*sql.Tx](placedV1, func(ctx context.Context, event countersign.TypedEvent[Placed]) error {
			if entered <- true; event.ID == "returns" {
				return nil
			}
			<-ctx.Done()
			return ctx.Err()
		})
		options := countersign.RunOptions{StopTimeout: time.Millisecond}
		check(countersign.Inbox{Consumer: w.name}.RunSQL(running, d.DB, countersign.Handlers[*sql.Tx]{route}, options))

		equal(t, w.rows("event_id", "countersign.inbox_consumption"), "{returns}")
		equal(t, w.rows("event_id || ':' || is_claimed", "countersign.inbox_request"), "{waits:false}")
	})

	t.Run("names the remedy for a wrong setup", func(t *testing.T) {
		w := newTest(t, nil)
		expect := func(err error, remedy string) {
			t.Helper()
			if !strings.Contains(fmt.Sprint(err), remedy) {
				t.Errorf("got %v, want %s", err, remedy)
			}
		}

		expect(inbox.RunSQL(limited, d.DB, nil, fourSlots), "add a handler")
		expect(runWithPgx(limited, countersign.Inbox{}, d.url, 1, w.write), "the subscription's name")
		expect(runWithPgx(limited, inbox, w.urlFor("countersign_business"), 1, w.write), "GRANT countersign_consumer TO")
	})

	t.Run("claims only for the connections that the application leaves", func(t *testing.T) {
		w := newTest(t, runWithSQL(func(url string) *sql.DB {
			db := must(sql.Open("pgx", url))
			for range 3 {
				taken := must(db.Conn(ctx))
				t.Cleanup(func() { taken.Close() })
			}
			return db
		}))
		for _, id := range []string{"a", "b", "c"} {
			w.offer(id, 1, 1, "1 minute")
		}

		w.start(4, func(exec func(string) error, event countersign.TypedEvent[Placed]) error {
			equal(t, strings.Count(w.rows("is_claimed", "countersign.inbox_request"), "t"), "1")
			return w.write(exec, event)
		})
		w.awaitApplied("{a,b,c}")
	})
}
