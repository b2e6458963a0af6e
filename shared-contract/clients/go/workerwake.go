package countersign

import (
	"context"
	"fmt"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
)

// A notification is only a hint, so a listening worker also claims this often.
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

// listener keeps a connection on which it waits for notifications, until a second passes without one. It never keeps the
// last one of a pool, which a handler, the application or another worker may need.
type listener struct {
	// Nil if the pool does not tell.
	pool sparing
	// It gets a value after a notification, and when the listening ends.
	woken chan struct{}
	// Nil unless it is listening.
	stop    atomic.Pointer[context.CancelFunc]
	running sync.WaitGroup
	// The driver or a pooler rules notifications out.
	mustPoll bool
}

func (l *listener) isListening() bool { return l.stop.Load() != nil }

func (l *listener) mayStart() bool {
	return !l.mustPoll && !l.isListening() && l.pool != nil && l.pool.hasSpare()
}

// yield gives the connection back if the pool has no other.
func (l *listener) yield() {
	if stop := l.stop.Load(); stop != nil && !l.pool.hasSpare() {
		(*stop)()
	}
}

func (l *listener) wake() {
	select {
	case l.woken <- struct{}{}:
	default:
	}
}

// claimOrListen listens, and claims once more because an offer may precede that. If there is none, the listener takes
// the loan over, and the second result is true.
func (w *worker[Tx]) claimOrListen(ctx context.Context, loan *loan[Tx]) ([]request, bool, error) {
	conn, ok := loan.conn.(notifiable)
	var backend uint32
	if ok {
		_ = conn.withPgx(func(own *pgx.Conn) error { backend = own.PgConn().PID(); return nil })
	}
	if backend == 0 {
		w.listener.mustPoll = true
		return nil, false, nil
	}

	channel, err := loan.value(ctx, fmt.Sprintf("SELECT countersign.listen_for_requests(%s, %d)", literal(w.inbox.Consumer), backend))
	if channel == "" {
		w.listener.mustPoll = err == nil
		return nil, false, err
	}

	unlisten := func() {
		if _, err := loan.query(ctx, "UNLISTEN "+channel); err != nil {
			loan.discard()
		} else {
			_ = conn.withPgx(dropNotifications)
		}
	}
	if requests, err := w.claim(ctx, loan, 1); err != nil || len(requests) > 0 {
		unlisten()
		return requests, false, err
	}

	listening, stop := context.WithCancel(ctx)
	w.listener.stop.Store(&stop)
	w.listener.running.Go(func() {
		defer stop()
		_, _ = loan.use(ctx, func(workerConn[Tx]) (any, error) {
			return nil, conn.withPgx(func(own *pgx.Conn) error { w.listener.await(listening, own); return nil })
		})

		unlisten()
		loan.release()
		w.listener.stop.Store(nil)
		w.listener.wake()
	})
	return nil, true, nil
}

// await passes notifications on until there is a pause. The next statement then shows whether the connection is alive.
func (l *listener) await(ctx context.Context, conn *pgx.Conn) {
	for {
		limited, cancel := context.WithTimeout(ctx, longestWait)
		_, err := conn.WaitForNotification(limited)
		cancel()
		if err != nil {
			return
		}
		l.wake()
	}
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
