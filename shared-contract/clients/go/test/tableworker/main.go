// Tableworker is the worker that app-bootstrap/tests/workers/README.md describes. Its argument is the kind of connection.
package main

import (
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"
	"time"

	"countersign"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	_ "github.com/jackc/pgx/v5/stdlib"
	_ "github.com/lib/pq"
	"github.com/uptrace/bun/driver/pgdriver"
)

type script struct {
	SQL, Fail    string
	Sleep, Block float64
}

type InnerCause struct{}

func (InnerCause) Error() string { return "inner secret" }

// wrapper's methods panic if it is nil, and its Error never returns if it is its own cause.
type wrapper struct{ cause error }

func (w *wrapper) Error() string { return "outer secret: " + w.cause.Error() }
func (w *wrapper) Unwrap() error { return w.cause }

type unprintable struct{}

func (unprintable) Error() string { panic("no message") }

func fail(kind string) error {
	switch kind {
	case "crash":
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
		select {}
	case "wrapped":
		return &wrapper{InnerCause{}}
	case "cyclic":
		cyclic := new(wrapper)
		cyclic.cause = cyclic
		return cyclic
	case "unprintable":
		return unprintable{}
	case "exit":
		runtime.Goexit()
	case "odd":
		return (*wrapper)(nil)
	}
	return nil
}

func handle(event countersign.Event, exec func(statement string) error) error {
	if err := exec(fmt.Sprintf("INSERT INTO effect (aggregate, sequence) VALUES ('%s', %d)", event.AggregateID, event.Sequence)); err != nil {
		return err
	}
	fmt.Println("started", event.AggregateID)
	if os.Getenv("IGNORE_PAYLOADS") != "" {
		return nil
	}

	var steps script
	if err := json.Unmarshal(event.Payload, &steps); err != nil {
		return err
	}
	if steps.SQL != "" {
		if err := exec(steps.SQL); err != nil {
			return err
		}
	}

	time.Sleep(time.Duration((steps.Sleep + steps.Block) * float64(time.Second)))
	return fail(steps.Fail)
}

func run(ctx context.Context, kind string) error {
	url, contract, size := os.Getenv("DATABASE_URL"), os.Getenv("CONTRACT"), must(strconv.Atoi(os.Getenv("POOL")))
	inbox := countersign.Inbox{Consumer: os.Getenv("SUBSCRIPTION")}
	options := countersign.RunOptions{Concurrency: must(strconv.Atoi(os.Getenv("CONCURRENCY")))}

	var db *sql.DB
	switch kind {
	case "pgx":
		config := must(pgxpool.ParseConfig(url))
		config.MaxConns = int32(size)
		route := countersign.OnContract(contract, func(ctx context.Context, tx pgx.Tx, event countersign.Event) error {
			return handle(event, func(statement string) error { _, err := tx.Exec(ctx, statement); return err })
		})
		return inbox.Run(ctx, must(pgxpool.NewWithConfig(ctx, config)), countersign.Handlers[pgx.Tx]{route}, options)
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
	route := countersign.OnContract(contract, func(ctx context.Context, tx *sql.Tx, event countersign.Event) error {
		return handle(event, func(statement string) error { _, err := tx.ExecContext(ctx, statement); return err })
	})
	return inbox.RunSQL(ctx, db, countersign.Handlers[*sql.Tx]{route}, options)
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	if err := run(ctx, os.Args[1]); err != nil {
		log.Fatal(err)
	}
}
