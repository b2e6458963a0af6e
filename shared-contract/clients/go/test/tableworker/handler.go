package main

import (
	"context"
	"embed"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"syscall"
	"time"

	"countersign"

	"github.com/jackc/pgx/v5"
)

type script struct {
	SQL, Cause, Fail           string
	Sleep, Block, Later, Until float64
	FailAttempts               int `json:"fail_attempts"`
}

// transaction is a handler's transaction in any driver.
type transaction struct {
	exec   func(statement string) error
	append func(contract, aggregateID string, options ...countersign.Option) error
}

var outbox = loadOutbox()

func loadOutbox() *countersign.Outbox {
	var contracts fs.FS = embed.FS{}
	if directory := os.Getenv("CONTRACTS"); directory != "" {
		contracts = os.DirFS(directory)
	}
	return must(countersign.Load(contracts)).WithTraceContext(injectTrace)
}

type InnerCause struct{}

func (InnerCause) Error() string { return "inner secret" }

// wrapper's methods panic if it is nil, and its Error never returns if it is its own cause.
type wrapper struct{ cause error }

func (w *wrapper) Error() string { return "outer secret: " + w.cause.Error() }
func (w *wrapper) Unwrap() error { return w.cause }

type unprintable struct{}

func (unprintable) Error() string { panic("no message") }

func fail(kind string, tx transaction) error {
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
	case "reject":
		return countersign.Reject("bounced secret")
	case "ours":
		return tx.append("no.such.contract", "a")
	}
	return nil
}

// handleOutside runs no statement, and appends on a connection of its own.
func handleOutside(ctx context.Context, event countersign.Event) error {
	return handle(ctx, event, transaction{
		exec: func(string) error { return nil },
		append: func(contract, aggregateID string, options ...countersign.Option) error {
			conn, err := pgx.Connect(ctx, os.Getenv("DATABASE_URL"))
			if err != nil {
				return err
			}
			defer conn.Close(ctx)

			return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error { return inPgx(ctx, tx).append(contract, aggregateID, options...) })
		},
	})
}

func handle(ctx context.Context, event countersign.Event, tx transaction) error {
	if err := tx.exec(fmt.Sprintf("INSERT INTO effect (aggregate, sequence) VALUES ('%s', %d)", event.AggregateID, event.Sequence)); err != nil {
		return err
	}

	attempt := ""
	if event.Attempt > 0 {
		attempt = fmt.Sprint(event.Attempt)
	}
	fmt.Printf("started %s\nevent %[1]s attempt=%s trace=%s\n", event.AggregateID, attempt, event.Traceparent)

	var steps script
	if os.Getenv("IGNORE_PAYLOADS") == "" {
		if err := json.Unmarshal(event.Payload, &steps); err != nil {
			return err
		}
	}
	if err := steps.run(ctx, event, tx); err != nil {
		return err
	}

	fmt.Println("finished", event.AggregateID)
	return nil
}

func (s script) run(ctx context.Context, event countersign.Event, tx transaction) error {
	if s.SQL != "" {
		if err := tx.exec(s.SQL); err != nil {
			return err
		}
	}

	select {
	case <-time.After(seconds(s.Sleep)):
	case <-ctx.Done():
		fmt.Println("cancelled", event.AggregateID)
		return ctx.Err()
	}
	time.Sleep(seconds(s.Block))

	if s.Cause != "" {
		if err := tx.append(os.Getenv("CONTRACT"), s.Cause, countersign.CausedBy(event)); err != nil {
			return err
		}
	}
	if time.Now().Before(time.UnixMilli(int64(s.Until * 1000))) {
		return countersign.RetryLater(seconds(s.Later))
	}
	if s.FailAttempts > 0 && event.Attempt <= s.FailAttempts {
		return errors.New("attempt secret")
	}
	return fail(s.Fail, tx)
}

func seconds(count float64) time.Duration { return time.Duration(count * float64(time.Second)) }
