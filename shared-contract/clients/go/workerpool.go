package countersign

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/jackc/pgx/v5"
)

// A message with several statements is one transaction, whose first statement may set its level.
const readCommitted = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; "

// workerPool is a driver's connection pool. Tx is the type of its transactions.
type workerPool[Tx any] interface {
	// size returns the most connections that the pool opens, or 0 for no limit.
	size() (int, error)
	acquire(ctx context.Context) (workerConn[Tx], error)
}

// workerConn is a connection from a workerPool. Its last call is either release or discard.
type workerConn[Tx any] interface {
	// query runs a statement in a transaction of its own at READ COMMITTED. It returns text, and "" for null.
	query(ctx context.Context, statement string) ([][]string, error)
	// transact commits the statement first, the handler's writes and the statement last together.
	transact(ctx context.Context, first, last string, handler func(Tx) error) error
	release()
	// discard closes the connection and frees its place in the pool, even while a call or a handler still uses it.
	discard()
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
	if p.pool == nil || !reflect.ValueOf(p.pool).MethodByName("Acquire").IsValid() {
		return 0, fmt.Errorf("a worker cannot use a %T; pass a *pgxpool.Pool", p.pool)
	}

	size, _ := field(p.call("Config")[0], "MaxConns").(int32)
	return int(size), nil
}

func (p pgxWorkerPool) acquire(ctx context.Context) (workerConn[pgx.Tx], error) {
	acquired := p.call("Acquire", reflect.ValueOf(ctx))
	if err, failed := acquired[1].Interface().(error); failed {
		return nil, err
	}

	pooled := acquired[0].Interface().(pooledConn)
	return pgxWorkerConn{pooled, pooled.Conn()}, nil
}

type pgxWorkerConn struct {
	pooled pooledConn
	conn   *pgx.Conn
}

func (c pgxWorkerConn) query(ctx context.Context, statement string) ([][]string, error) {
	return queryPgx(ctx, c.conn, statement)
}

func (c pgxWorkerConn) transact(ctx context.Context, first, last string, handler func(pgx.Tx) error) error {
	tx, err := c.conn.Begin(ctx)
	if err != nil {
		return err
	}
	defer tx.Rollback(ctx)

	if err := between(ctx, pgxTransaction{tx}.exec, first, last, func() error { return handler(tx) }); err != nil {
		return err
	}
	return tx.Commit(ctx)
}

func (c pgxWorkerConn) release() { c.pooled.Release() }

func (c pgxWorkerConn) discard() {
	c.pooled.Hijack()                  // The pool can now replace it.
	_ = c.conn.PgConn().Conn().Close() // Only the socket is safe for concurrent use.
}

// queryPgx bypasses pgx.Conn.Query, which returns only the first statement's result.
func queryPgx(ctx context.Context, conn *pgx.Conn, statement string) (rows [][]string, err error) {
	results, err := conn.PgConn().Exec(ctx, readCommitted+statement).ReadAll()
	if err != nil {
		return nil, err
	}

	for _, values := range results[len(results)-1].Rows {
		row := make([]string, len(values))
		for index, value := range values {
			row[index] = string(value)
		}
		rows = append(rows, row)
	}
	return rows, nil
}

type sqlWorkerPool struct{ db *sql.DB }

func (p sqlWorkerPool) size() (int, error) {
	if p.db == nil {
		return 0, errors.New("a worker cannot use a nil *sql.DB")
	}
	return p.db.Stats().MaxOpenConnections, nil
}

func (p sqlWorkerPool) acquire(ctx context.Context) (workerConn[*sql.Tx], error) {
	conn, err := p.db.Conn(ctx)
	if err != nil {
		return nil, err
	}

	acquired := sqlWorkerConn{conn: conn}
	err = conn.Raw(func(own any) error { acquired.driver = own.(driver.Conn); return nil })
	return acquired, err
}

type sqlWorkerConn struct {
	conn   *sql.Conn
	driver driver.Conn
}

// query needs one round trip with pgx, lib/pq and pgdriver. A wrapper hides which of them runs several statements at once.
func (c sqlWorkerConn) query(ctx context.Context, statement string) (rows [][]string, err error) {
	if stdlib, ok := c.driver.(interface{ Conn() *pgx.Conn }); ok {
		err = c.conn.Raw(func(any) error { rows, err = queryPgx(ctx, stdlib.Conn(), statement); return err })
		return rows, err
	}
	switch reflect.Indirect(reflect.ValueOf(c.driver)).Type().PkgPath() {
	case "github.com/lib/pq", "github.com/uptrace/bun/driver/pgdriver":
		return querySQL(ctx, c.conn, readCommitted+statement)
	}

	tx, err := c.conn.BeginTx(ctx, nil)
	if err != nil {
		return nil, err
	}
	defer tx.Rollback()

	if _, err = tx.ExecContext(ctx, readCommitted); err != nil {
		return nil, err
	}
	if rows, err = querySQL(ctx, tx, statement); err != nil {
		return nil, err
	}
	return rows, tx.Commit()
}

func (c sqlWorkerConn) transact(ctx context.Context, first, last string, handler func(*sql.Tx) error) error {
	tx, err := c.conn.BeginTx(ctx, nil)
	if err != nil {
		return err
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

func (c sqlWorkerConn) release() { _ = c.conn.Close() }

// discard's Raw waits for the running call, whose context has ended. On a silent connection, lib/pq returns from that
// call only when the driver's connection is closed.
func (c sqlWorkerConn) discard() {
	stuck := time.AfterFunc(time.Second, func() { _ = orZero(c.driver.Close) })
	defer stuck.Stop()

	_ = c.conn.Raw(func(any) error { return driver.ErrBadConn })
}

func querySQL(ctx context.Context, db SQLTx, statement string) (rows [][]string, err error) {
	result, err := db.QueryContext(ctx, statement)
	if err != nil {
		return nil, err
	}
	defer result.Close()

	for result.Next() {
		columns, _ := result.Columns() // Scan fails if this has.
		values := make([]any, len(columns))
		for index := range values {
			values[index] = new(sql.NullString)
		}
		if err := result.Scan(values...); err != nil {
			return nil, err
		}

		row := make([]string, len(values))
		for index, value := range values {
			row[index] = value.(*sql.NullString).String
		}
		rows = append(rows, row)
	}
	return rows, result.Err()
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
