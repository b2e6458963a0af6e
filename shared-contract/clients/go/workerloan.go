package countersign

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"
)

const (
	callLimit = 10 * time.Second
	// After one silent connection, the pool probably has more. For a while, each costs only the shorter limit.
	shortCallLimit, shortCallPeriod = 2 * time.Second, 30 * time.Second
)

var errOverdue = errors.New("the database or the pool did not answer in time")

// lender gives every call to a pool and its connections a deadline, which holds whatever the driver does.
type lender[Tx any] struct {
	pool workerPool[Tx]
	// It frees the worker's listening connection if the pool has no other.
	makeRoom func()
	// When a call last exceeded callLimit.
	overdueAt atomic.Pointer[time.Time]
}

// loan is a borrowed connection, for one goroutine at a time.
type loan[Tx any] struct {
	lender  *lender[Tx]
	conn    workerConn[Tx]
	isEnded bool
}

// limited returns the context for one call.
func (l *lender[Tx]) limited(ctx context.Context) (context.Context, func()) {
	if overdueAt := l.overdueAt.Load(); overdueAt != nil && time.Since(*overdueAt) < shortCallPeriod {
		return context.WithTimeoutCause(ctx, shortCallLimit, errOverdue)
	}

	ctx, cancel := context.WithTimeoutCause(ctx, callLimit, errOverdue)
	return ctx, func() {
		cancel()
		if context.Cause(ctx) == errOverdue {
			l.overdueAt.Store(new(time.Now()))
		}
	}
}

func (l *lender[Tx]) borrow(ctx context.Context) (*loan[Tx], error) {
	ctx, done := l.limited(ctx)
	defer done()

	l.makeRoom()
	conn, err := await(ctx, func() (workerConn[Tx], error) { return l.pool.acquire(ctx) },
		func(late workerConn[Tx]) { l.end(late.release) })
	if err != nil {
		return nil, fmt.Errorf("cannot get a connection: %w", err)
	}
	return &loan[Tx]{lender: l, conn: conn}, nil
}

// queryOnce runs a statement on any connection.
func (l *lender[Tx]) queryOnce(ctx context.Context, statement string) error {
	loan, err := l.borrow(ctx)
	if err == nil {
		defer loan.release()
		_, err = loan.query(ctx, statement)
	}
	return err
}

// end runs a connection's release or discard.
func (l *lender[Tx]) end(method func()) {
	ctx, cancel := context.WithTimeout(context.Background(), shortCallLimit)
	defer cancel()

	_, _ = await(ctx, func() (any, error) { method(); return nil, nil }, nil)
}

// use discards the connection if ctx ends first.
func (l *loan[Tx]) use[T any](ctx context.Context, work func(workerConn[Tx]) (T, error)) (T, error) {
	if l.isEnded {
		return *new(T), errors.New("the connection was discarded")
	}

	value, err := await(ctx, func() (T, error) { return work(l.conn) }, nil)
	if err != nil && ctx.Err() != nil {
		l.discard()
	}
	return value, err
}

// query is not interrupted by a stop, which could lose the result of a claim.
func (l *loan[Tx]) query(ctx context.Context, statement string) ([][]string, error) {
	ctx, done := l.lender.limited(context.WithoutCancel(ctx))
	defer done()
	return l.queryUntil(ctx, statement)
}

// queryUntil takes its deadline from ctx.
func (l *loan[Tx]) queryUntil(ctx context.Context, statement string) ([][]string, error) {
	rows, err := l.use(ctx, func(conn workerConn[Tx]) ([][]string, error) { return conn.query(ctx, statement) })
	if err != nil && SQLState(err) == "" { // The server did not answer, so the connection's state is unknown.
		l.discard()
	}
	return rows, err
}

// value is a valueQuery. It returns "" for null or no row.
func (l *loan[Tx]) value(ctx context.Context, statement string) (string, error) {
	rows, err := l.query(ctx, statement)
	if err != nil || len(rows) == 0 {
		return "", err
	}
	return rows[0][0], nil
}

// release does nothing for a nil or an ended loan.
func (l *loan[Tx]) release() {
	if l != nil && !l.isEnded {
		l.isEnded = true
		l.lender.end(l.conn.release)
	}
}

func (l *loan[Tx]) discard() {
	if !l.isEnded {
		l.isEnded = true
		go l.lender.end(l.conn.discard)
	}
}

// literal returns an SQL expression for the text. With parameters, lib/pq needs two round trips, between which PgBouncer
// may change the server connection.
func literal(text string) string {
	text = strings.ToValidUTF8(strings.ReplaceAll(text, "\x00", "\uFFFD"), "\uFFFD")
	return fmt.Sprintf("convert_from(decode('%x', 'hex'), 'UTF8')", text)
}
