// Tableworker is the program that app-bootstrap/tests/workers/README.md describes. Its argument is the kind of connection.
package main

import (
	"cmp"
	"context"
	"database/sql"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"os/signal"
	"strconv"
	"syscall"

	"countersign"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"
	"github.com/uptrace/bun/driver/pgdriver"
)

func inPgx(ctx context.Context, tx pgx.Tx) transaction {
	return transaction{
		exec: func(statement string) error { _, err := tx.Exec(ctx, statement); return err },
		append: func(contract, aggregateID string, options ...countersign.Option) error {
			_, err := outbox.Append(ctx, tx, contract, aggregateID, countersign.Unsequenced, struct{}{}, options...)
			return err
		},
	}
}

func inSQL(ctx context.Context, tx *sql.Tx) transaction {
	return transaction{
		exec: func(statement string) error { _, err := tx.ExecContext(ctx, statement); return err },
		append: func(contract, aggregateID string, options ...countersign.Option) error {
			_, err := outbox.AppendSQL(ctx, tx, contract, aggregateID, countersign.Unsequenced, struct{}{}, options...)
			return err
		},
	}
}

func handlers[Tx any](in func(context.Context, Tx) transaction) (set countersign.Handlers[Tx]) {
	if contract := os.Getenv("CONTRACT"); contract != "" {
		set = append(set, countersign.OnContract(contract, func(ctx context.Context, tx Tx, event countersign.Event) error {
			return handle(ctx, event, in(ctx, tx))
		}))
	}
	if contract := os.Getenv("OUTSIDE_CONTRACT"); contract != "" {
		set = append(set, countersign.OnContractOutsideTransaction[Tx](contract, handleOutside))
	}
	return set
}

func runWorker(inbox countersign.Inbox, url, kind string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	size := must(strconv.Atoi(os.Getenv("POOL")))
	options := countersign.RunOptions{
		Concurrency: must(strconv.Atoi(os.Getenv("CONCURRENCY"))),
		StopTimeout: seconds(must(strconv.ParseFloat(cmp.Or(os.Getenv("STOP_SECONDS"), "0"), 64))),
	}

	var db *sql.DB
	switch kind {
	case "pgx":
		config := must(pgxpool.ParseConfig(url))
		config.MaxConns = int32(size)
		return inbox.Run(ctx, must(pgxpool.NewWithConfig(ctx, config)), handlers(inPgx), options)
	case "sql-pgx":
		db = must(sql.Open("pgx", url))
	case "sql-pq":
		_ = os.Setenv("PGSSLMODE", "disable")
		db = must(sql.Open("postgres", url))
	case "sql-bun":
		db = sql.OpenDB(pgdriver.NewConnector(pgdriver.WithDSN(url), pgdriver.WithInsecure(true)))
	}

	db.SetMaxOpenConns(size)
	db.SetMaxIdleConns(size)
	return inbox.RunSQL(ctx, db, handlers(inSQL), options)
}

func serveWebhook(inbox countersign.Inbox, pool *pgxpool.Pool) error {
	listener := must(net.Listen("tcp", "127.0.0.1:"+os.Getenv("PORT")))
	fmt.Println("listening")

	return http.Serve(listener, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		status, text, _ := inbox.HandleWebhook(r.Context(), os.Getenv("SECRET"), r.Header, body, pool, handlers(inPgx))
		w.WriteHeader(status)
		_, _ = io.WriteString(w, text)
	}))
}

func runTestHelper(inbox countersign.Inbox, pool *pgxpool.Pool) error {
	options := countersign.RunHandlersOptions{Scheduled: os.Getenv("SCHEDULED") != ""}
	applied, err := countersign.RunHandlers(context.Background(), inbox, pool, handlers(inPgx), options)
	for _, event := range applied {
		fmt.Println("applied", event.AggregateID)
	}
	return err
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	url, inbox := os.Getenv("DATABASE_URL"), countersign.Inbox{Consumer: os.Getenv("SUBSCRIPTION")}
	if os.Getenv("OTEL") != "" {
		inbox.Tracer = printSpans()
	}

	var err error
	switch os.Getenv("MODE") {
	case "webhook":
		err = serveWebhook(inbox, must(pgxpool.New(context.Background(), url)))
	case "test":
		err = runTestHelper(inbox, must(pgxpool.New(context.Background(), url)))
	default:
		err = runWorker(inbox, url, os.Args[1])
	}
	if err != nil {
		log.Fatal(err)
	}
}
