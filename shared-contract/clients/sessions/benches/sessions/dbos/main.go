// Serves POST /ID, which inserts one row in a DBOS workflow with that id.
// Prints its address, and exits when its input is closed.
package main

import (
	"context"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"net/http"
	"os"

	"github.com/dbos-inc/dbos-transact-golang/dbos"
	"github.com/jackc/pgx/v5/pgxpool"
)

// As many as the session host uses for its requests and handlers together.
const connections = 16

func main() {
	config := must(pgxpool.ParseConfig(os.Getenv("DATABASE_URL")))
	config.MaxConns = connections
	pool := must(pgxpool.NewWithConfig(context.Background(), config))

	// On a shared pool, DBOS saves a step's result in the step's own transaction.
	logger := slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))
	app := must(dbos.NewContext(context.Background(), dbos.Config{AppName: "benchmark", SystemDBPool: pool, Logger: logger}))
	source := must(dbos.NewDataSource(app, pool))

	place := func(workflow dbos.Context, id string) (string, error) {
		return dbos.RunAsTransaction(workflow, source, func(ctx context.Context, tx dbos.Tx) (string, error) {
			_, err := tx.Exec(ctx, "INSERT INTO orders (command) VALUES ($1)", id)
			return id, err
		})
	}
	dbos.RegisterWorkflow(app, place)
	if err := dbos.Launch(app); err != nil {
		log.Fatal(err)
	}

	http.HandleFunc("POST /{id}", func(_ http.ResponseWriter, request *http.Request) {
		id := request.PathValue("id")
		workflow := must(dbos.RunWorkflow(app, place, id, dbos.WithWorkflowID(id)))
		must(workflow.GetResult())
	})
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	go func() { log.Fatal(http.Serve(listener, nil)) }()

	fmt.Println(listener.Addr())
	must(io.Copy(io.Discard, os.Stdin))
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
