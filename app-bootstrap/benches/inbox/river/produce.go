package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
)

// produceEvents appends in SQL, which works with the schema of every release.
func produceEvents(ctx context.Context, pool *pgxpool.Pool, intervalMillis int) error {
	const statement = `SELECT countersign.append('shop.order.placed', $1, '{"customer": "Ada", "total": "1", "lines": []}')`
	return produce(ctx, pool, intervalMillis, func(tx pgx.Tx, number int) (id string, err error) {
		err = tx.QueryRow(ctx, statement, "order-"+strconv.Itoa(number)).Scan(&id)
		return id, err
	})
}

// produceJobs has the workers' cooldown, which also limits how often an insert notifies them.
func produceJobs(ctx context.Context, pool *pgxpool.Pool, intervalMillis int, cooldown time.Duration) error {
	client, err := river.NewClient(riverpgxv5.New(pool), &river.Config{FetchCooldown: cooldown})
	if err != nil {
		return err
	}

	return produce(ctx, pool, intervalMillis, func(tx pgx.Tx, _ int) (string, error) {
		inserted, err := client.InsertTx(ctx, tx, order{Customer: "Ada", Total: "1", Lines: []string{}}, nil)
		if err != nil {
			return "", err
		}
		return strconv.FormatInt(inserted.Job.ID, 10), nil
	})
}

// produce commits one transaction in each interval, and prints its id and time. Each starts up to 20 ms late, so that the
// commits do not keep step with a poll.
func produce(ctx context.Context, pool *pgxpool.Pool, intervalMillis int, write func(pgx.Tx, int) (string, error)) error {
	interval := time.Duration(intervalMillis) * time.Millisecond
	start := time.Now()
	for number := 0; ; number++ {
		jitter := rand.N(min(interval, 20*time.Millisecond))
		time.Sleep(time.Until(start.Add(time.Duration(number)*interval + jitter)))

		var id string
		err := pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) (err error) {
			id, err = write(tx, number)
			return err
		})
		if err != nil {
			return err
		}
		fmt.Println(id, time.Now().UnixMicro())
	}
}
