package countersign

import (
	"context"
	"database/sql"
	"fmt"
	"reflect"

	"github.com/jackc/pgx/v5"
)

// workerPool is a driver's connection pool. Tx is the type of its transactions.
type workerPool[Tx any] interface {
	// size returns the most connections that the pool opens, or 0 for no limit.
	size() (int, error)
	// query runs a statement in a transaction of its own, and calls scan for each row.
	query(ctx context.Context, statement string, scan func(resultRows) error) error
	// transact commits the statement first, the handler's writes and the statement last together. When ctx ends, the
	// transaction ends and its place in the pool becomes free, even if the handler never returns.
	transact(ctx context.Context, first, last string, handler func(Tx) error) error
}

type pgxWorkerPool struct{ pool PgxPool }

// pooledConn is a *pgxpool.Conn.
type pooledConn interface {
	Conn() *pgx.Conn
	Hijack() *pgx.Conn
	Release()
}

// call calls a method whose results have pgxpool's types.
func (p pgxWorkerPool) call(method string, arguments ...reflect.Value) []reflect.Value {
	return reflect.ValueOf(p.pool).MethodByName(method).Call(arguments)
}

func (p pgxWorkerPool) size() (int, error) {
	if _, ok := reflect.TypeOf(p.pool).MethodByName("Acquire"); !ok {
		return 0, fmt.Errorf("a worker cannot use a %T; pass a *pgxpool.Pool", p.pool)
	}

	size, _ := field(p.call("Config")[0], "MaxConns").(int32)
	return int(size), nil
}

func (p pgxWorkerPool) query(ctx context.Context, statement string, scan func(resultRows) error) error {
	rows, err := p.pool.Query(ctx, statement)
	if err != nil {
		return err
	}
	defer rows.Close()
	return scanAll(rows, scan)
}

func (p pgxWorkerPool) transact(ctx context.Context, first, last string, handler func(pgx.Tx) error) error {
	acquired := p.call("Acquire", reflect.ValueOf(ctx))
	if err, failed := acquired[1].Interface().(error); failed {
		return cannotBegin(err)
	}

	// A handler that hangs may still use the connection, of which only the socket is safe for concurrent use.
	pooled := acquired[0].Interface().(pooledConn)
	conn, socket := pooled.Conn(), pooled.Conn().PgConn().Conn()
	stopWatching := context.AfterFunc(ctx, func() {
		pooled.Hijack() // The pool can now replace it.
		_ = socket.Close()
	})
	defer func() {
		if stopWatching() {
			pooled.Release()
		}
	}()

	return pgx.BeginFunc(ctx, conn, func(tx pgx.Tx) error {
		return between(ctx, pgxTransaction{tx}.exec, first, last, func() error { return handler(tx) })
	})
}

type sqlWorkerPool struct{ db *sql.DB }

func (p sqlWorkerPool) size() (int, error) { return p.db.Stats().MaxOpenConnections, nil }

func (p sqlWorkerPool) query(ctx context.Context, statement string, scan func(resultRows) error) error {
	rows, err := p.db.QueryContext(ctx, statement)
	if err != nil {
		return err
	}
	defer rows.Close()
	return scanAll(rows, scan)
}

func (p sqlWorkerPool) transact(ctx context.Context, first, last string, handler func(*sql.Tx) error) error {
	tx, err := p.db.BeginTx(ctx, nil) // When ctx ends, database/sql takes the connection back.
	if err != nil {
		return cannotBegin(err)
	}
	defer tx.Rollback()

	exec := func(ctx context.Context, statements string) error {
		_, err := tx.ExecContext(ctx, statements)
		return err
	}
	if err := between(ctx, exec, first, last, func() error { return handler(tx) }); err != nil {
		return err
	}
	return tx.Commit()
}

// between runs a guarded handler between two statements, which share their round trips with the guard's.
func between(ctx context.Context, exec func(context.Context, string) error, first, last string, handler func() error) error {
	err := exec(ctx, first+"; "+declareGuard)
	if err == nil {
		err = handler()
	}
	if err == nil {
		err = exec(ctx, closeGuard+"; "+last)
	}
	return explainMisuse(ctx, err)
}

// resultRows are the rows of a query in pgx or database/sql.
type resultRows interface {
	Next() bool
	Scan(destinations ...any) error
	Err() error
}

func scanAll(rows resultRows, scan func(resultRows) error) error {
	for rows.Next() {
		if err := scan(rows); err != nil {
			return err
		}
	}
	return rows.Err()
}
