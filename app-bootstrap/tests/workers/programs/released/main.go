// The worker of the last release's Go guide.
package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"syscall"

	"countersign"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

func record(ctx context.Context, tx pgx.Tx, event countersign.Event) error {
	insert := "INSERT INTO effect (aggregate, sequence, worker) VALUES ($1, $2, $3)"
	_, err := tx.Exec(ctx, insert, event.AggregateID, event.Sequence, os.Getenv("WORKER"))
	return err
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()

	pool, err := pgxpool.New(ctx, os.Getenv("DATABASE_URL"))
	if err == nil {
		inbox := countersign.Inbox{Consumer: "billing"}
		err = inbox.RunFunc(ctx, pool, record, countersign.RunOptions{Concurrency: 2})
	}
	if err != nil {
		log.Fatal(err)
	}
}
