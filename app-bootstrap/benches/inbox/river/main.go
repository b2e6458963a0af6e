// Runs one side of the workers' benchmark until it is killed. Each handler inserts a row into the table "effect" in the
// transaction that completes its event or job.
//
// Usage:
//
//	river worker|river|river-defaults DATABASE_URL SLOTS
//	river produce-worker|produce-river|produce-river-defaults DATABASE_URL INTERVAL_MILLISECONDS
//	river enqueue DATABASE_URL JOBS
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"countersign"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

const (
	insertEffect = "INSERT INTO effect (event) VALUES ($1)"
	// River's default of 100 ms limits the rate to ten jobs a second for each slot.
	tunedCooldown = time.Millisecond
)

type order struct {
	Customer string   `json:"customer"`
	Total    string   `json:"total"`
	Lines    []string `json:"lines"`
}

func (order) Kind() string { return "order" }

func main() {
	if err := run(context.Background(), os.Args[1], os.Args[2], os.Args[3]); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context, mode, url, number string) error {
	count, err := strconv.Atoi(number)
	if err != nil {
		return err
	}
	config, err := pgxpool.ParseConfig(url)
	if err != nil {
		return err
	}
	config.MaxConns = 16
	pool, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		return err
	}

	switch mode {
	case "worker":
		return runWorker(ctx, pool, count)
	case "enqueue":
		return enqueue(ctx, pool, count)
	case "river":
		return runRiver(ctx, pool, count, tunedCooldown)
	case "river-defaults":
		return runRiver(ctx, pool, count, river.FetchCooldownDefault)
	case "produce-worker":
		return produceEvents(ctx, pool, count)
	case "produce-river":
		return produceJobs(ctx, pool, count, tunedCooldown)
	case "produce-river-defaults":
		return produceJobs(ctx, pool, count, river.FetchCooldownDefault)
	}
	return fmt.Errorf("unknown mode %q", mode)
}

func runWorker(ctx context.Context, pool *pgxpool.Pool, slots int) error {
	handler := func(ctx context.Context, tx pgx.Tx, event countersign.Event) error {
		_, err := tx.Exec(ctx, insertEffect, event.ID)
		return err
	}
	return countersign.Inbox{Consumer: "bench"}.RunFunc(ctx, pool, handler, countersign.RunOptions{Concurrency: slots})
}

func enqueue(ctx context.Context, pool *pgxpool.Pool, jobs int) error {
	migrator, err := rivermigrate.New(riverpgxv5.New(pool), nil)
	if err != nil {
		return err
	}
	if _, err := migrator.Migrate(ctx, rivermigrate.DirectionUp, nil); err != nil || jobs == 0 {
		return err
	}

	client, err := river.NewClient(riverpgxv5.New(pool), &river.Config{})
	if err != nil {
		return err
	}
	backlog := make([]river.InsertManyParams, jobs)
	for i := range backlog {
		backlog[i].Args = order{Customer: "Ada", Total: "1", Lines: []string{}}
	}
	_, err = client.InsertManyFast(ctx, backlog)
	return err
}

func runRiver(ctx context.Context, pool *pgxpool.Pool, slots int, cooldown time.Duration) error {
	workers := river.NewWorkers()
	river.AddWorker(workers, river.WorkFunc(func(ctx context.Context, job *river.Job[order]) error {
		return pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, insertEffect, strconv.FormatInt(job.ID, 10)); err != nil {
				return err
			}
			_, err := river.JobCompleteTx[*riverpgxv5.Driver](ctx, tx, job)
			return err
		})
	}))

	client, err := river.NewClient(riverpgxv5.New(pool), &river.Config{
		FetchCooldown: cooldown,
		Queues:        map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: slots}},
		Workers:       workers,
	})
	if err != nil {
		return err
	}
	if err := client.Start(ctx); err != nil {
		return err
	}
	<-client.Stopped()
	return nil
}
