package countersign

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/jackc/pgx/v5"
)

// A notification is only a hint, so an idle worker also claims this often.
const longestWait = time.Second

// notifiable is a workerConn whose driver may be able to wait for a notification.
type notifiable interface {
	// withPgx calls use, unless the driver is not pgx.
	withPgx(use func(*pgx.Conn) error) error
}

func (c pgxWorkerConn) withPgx(use func(*pgx.Conn) error) error { return use(c.conn) }

func (c sqlWorkerConn) withPgx(use func(*pgx.Conn) error) error {
	stdlib, ok := c.driver.(interface{ Conn() *pgx.Conn })
	if !ok {
		return nil
	}
	return c.conn.Raw(func(any) error { return use(stdlib.Conn()) })
}

// sparing is a workerPool that tells whether it could lend a further connection at once.
type sparing interface{ hasSpare() bool }

func (p pgxWorkerPool) hasSpare() bool {
	if !reflect.ValueOf(p.pool).MethodByName("Stat").IsValid() {
		return false
	}

	stat := p.call("Stat")[0].Interface().(interface {
		AcquiredConns() int32
		MaxConns() int32
	})
	return stat.AcquiredConns() < stat.MaxConns()
}

func (p sqlWorkerPool) hasSpare() bool {
	stats := p.db.Stats()
	return stats.MaxOpenConnections == 0 || stats.InUse < stats.MaxOpenConnections
}

// mayWait reports whether the only open slot may keep its connection until the next offer. It never keeps the last one
// of a pool, which the application or another worker may share.
func (w *worker[Tx]) mayWait() bool {
	isIdle := w.open == 1 && w.room.Load() == w.concurrency && w.unverified == nil
	pool, ok := w.lender.pool.(sparing)
	return isIdle && !w.mustPoll && ok && pool.hasSpare()
}

// claimOrWait claims a request, or else waits until one may have been offered. It returns at once, and is not called
// again, if the driver or a pooler rules notifications out.
func (w *worker[Tx]) claimOrWait(ctx context.Context, loan *loan[Tx]) ([]request, error) {
	conn, ok := loan.conn.(notifiable)
	var backend uint32
	if ok {
		_ = conn.withPgx(func(own *pgx.Conn) error { backend = own.PgConn().PID(); return nil })
	}
	if backend == 0 {
		w.mustPoll = true
		return nil, nil
	}

	channel, err := loan.value(ctx, fmt.Sprintf("SELECT countersign.listen_for_requests(%s, %d)", literal(w.inbox.Consumer), backend))
	if channel == "" {
		w.mustPoll = err == nil
		return nil, err
	}

	requests, err := w.claim(ctx, loan, 1)
	if err == nil && len(requests) == 0 {
		_, err = loan.use(ctx, func(workerConn[Tx]) (any, error) {
			return nil, conn.withPgx(func(own *pgx.Conn) error { return awaitNotification(ctx, own) })
		})
	}

	if _, failed := loan.query(ctx, "UNLISTEN "+channel); failed != nil {
		loan.discard()
	} else {
		_ = conn.withPgx(dropNotifications)
	}
	return requests, err
}

// awaitNotification returns no error if none arrives in time.
func awaitNotification(ctx context.Context, conn *pgx.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, longestWait)
	defer cancel()

	if _, err := conn.WaitForNotification(ctx); !errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return err
	}
	return nil
}

// dropNotifications empties pgx's buffer, which the connection's next user would otherwise read.
func dropNotifications(conn *pgx.Conn) error {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	for {
		if notification, _ := conn.WaitForNotification(ended); notification == nil {
			return nil
		}
	}
}
