package countersign

import (
	"context"
	"database/sql"
	"time"

	"github.com/jackc/pgx/v5"
)

// RunOptions are a worker's settings.
type RunOptions struct {
	// The most handlers that run at once: 8 if zero. Those in a transaction are also limited by the pool's size.
	Concurrency int
	// How long a stop waits for the running handlers before it cancels them: 25 seconds if zero.
	StopTimeout time.Duration
}

// PgxPool is a *pgxpool.Pool. Naming that type would add its dependencies to every user's module.
type PgxPool interface {
	Query(ctx context.Context, statement string, arguments ...any) (pgx.Rows, error)
	Reset() // A single connection lacks this method.
}

// Run is a worker for the subscription that Consumer names, which needs delivery = "worker". It applies each event in a
// transaction of its own, and retries after database errors. An error or a panic in a handler fails that attempt. The
// handler's context ends at the subscription's timeout, after which its transaction cannot commit.
//
// Once ctx is cancelled, Run waits up to StopTimeout for the running handlers. It then cancels their contexts, gives their
// events back, and returns nil within four more seconds.
//
// It returns an error only for invalid arguments, if the user may not call the workers' functions or the database has
// lacked them for a minute, and a *HandlerMismatch for a model that [Inbox.CheckHandlers] would refuse. It accepts a
// contract that is not published yet.
func (i Inbox) Run(ctx context.Context, pool PgxPool, handlers Handlers[pgx.Tx], options RunOptions) error {
	if err := handlers.check(); err != nil {
		return err
	}
	return runWorker(ctx, i, pgxWorkerPool{pool}, handlers, handlers.apply, options)
}

// RunSQL is [Inbox.Run] for database/sql.
func (i Inbox) RunSQL(ctx context.Context, db *sql.DB, handlers Handlers[*sql.Tx], options RunOptions) error {
	if err := handlers.check(); err != nil {
		return err
	}
	return runWorker(ctx, i, sqlWorkerPool{db}, handlers, handlers.apply, options)
}

// RunFunc is [Inbox.Run] with one handler for every contract.
func (i Inbox) RunFunc(ctx context.Context, pool PgxPool, handler func(context.Context, pgx.Tx, Event) error, options RunOptions) error {
	return runWorker(ctx, i, pgxWorkerPool{pool}, nil, handler, options)
}

// RunFuncSQL is [Inbox.RunFunc] for database/sql.
func (i Inbox) RunFuncSQL(ctx context.Context, db *sql.DB, handler func(context.Context, *sql.Tx, Event) error, options RunOptions) error {
	return runWorker(ctx, i, sqlWorkerPool{db}, nil, handler, options)
}
