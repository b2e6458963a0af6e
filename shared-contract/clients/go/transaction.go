package countersign

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"reflect"
	"time"

	"github.com/jackc/pgx/v5"
)

// SQLTx is a *sql.Tx, or a wrapper of one that also has Commit and Rollback. With GORM, pass GORM(tx).
type SQLTx interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
}

// ErrNoTransaction is the error for a nil handle, or one on which the event would commit by itself, such as a *sql.DB.
var ErrNoTransaction = ownErrorf("not a transaction: pass a pgx.Tx, or call the SQL variant of the method with a *sql.Tx" +
	" or with countersign.GORM(tx) inside db.Transaction")

var errUnexpectedAnswer = ownErrorf("the driver returned an unexpected value: remove any wrapper or codec that changes text columns")

type transaction interface {
	// query returns the single value of a statement.
	query(ctx context.Context, statement string, arguments ...any) (string, error)
	exec(ctx context.Context, statement string) error
	rollback(ctx context.Context)
}

// run returns the single value of a statement. If that fails, the transaction cannot commit.
func run(ctx context.Context, tx transaction, statement string, arguments ...any) (string, error) {
	value, err := tx.query(ctx, statement, arguments...)
	if err != nil && !failsCommit(err) {
		abort(ctx, tx)
	}
	return value, explainSetup(err, statement)
}

// runBoolean is run for a boolean that is cast to text. An unexpected answer must not pass for false.
func runBoolean(ctx context.Context, tx transaction, statement string, arguments ...any) (bool, error) {
	value, err := run(ctx, tx, statement, arguments...)
	if err == nil && value != "true" && value != "false" {
		abort(ctx, tx)
		err = errUnexpectedAnswer
	}
	return err == nil && value == "true", err
}

// abort fails the transaction after an error that the server has not seen, such as a cancelled context.
func abort(ctx context.Context, tx transaction) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	if _, err := tx.query(ctx, refuseEvent, "the operation failed in the client"); !failsCommit(err) {
		tx.rollback(ctx) // The connection may only be busy with unread rows, and able to commit later.
	}
}

type pgxTransaction struct{ tx pgx.Tx }

func (t pgxTransaction) query(ctx context.Context, statement string, arguments ...any) (value string, err error) {
	if t.tx == nil {
		return "", fmt.Errorf("nil is %w", ErrNoTransaction)
	}
	err = t.tx.QueryRow(ctx, statement, arguments...).Scan(&value)
	return value, err
}

func (t pgxTransaction) exec(ctx context.Context, statement string) error {
	_, err := t.tx.Exec(ctx, statement)
	return err
}

func (t pgxTransaction) rollback(ctx context.Context) {
	if t.tx != nil {
		_ = t.tx.Rollback(ctx)
	}
}

type sqlTransaction struct{ tx SQLTx }

func (t sqlTransaction) query(ctx context.Context, statement string, arguments ...any) (value string, err error) {
	if _, ok := t.driverTx(); !ok {
		return "", fmt.Errorf("%T is %w", t.tx, ErrNoTransaction)
	}

	// A wrapper that can also begin a transaction may stand for a pool. Only the server knows.
	if reflect.ValueOf(t.tx).MethodByName("BeginTx").IsValid() {
		for _, probe := range []string{"SAVEPOINT countersign_probe", "RELEASE countersign_probe"} {
			if _, err := t.value(ctx, probe); SQLState(err) == "25P01" {
				return "", fmt.Errorf("%T is %w", t.tx, ErrNoTransaction)
			} else if err != nil {
				return "", err
			}
		}
	}
	return t.value(ctx, statement, arguments...)
}

func (t sqlTransaction) value(ctx context.Context, statement string, arguments ...any) (value string, err error) {
	// With PrepareStmt, GORM's QueryRowContext drops errors.
	rows, err := t.tx.QueryContext(ctx, statement, arguments...)
	if err != nil {
		return "", err
	}
	defer rows.Close()
	for rows.Next() {
		if err := rows.Scan(&value); err != nil {
			return "", err
		}
	}
	return value, rows.Err()
}

func (t sqlTransaction) exec(ctx context.Context, statement string) error {
	_, err := t.value(ctx, statement)
	return err
}

func (t sqlTransaction) rollback(context.Context) {
	if tx, ok := t.driverTx(); ok {
		_ = tx.Rollback()
	}
}

func (t sqlTransaction) driverTx() (driver.Tx, bool) {
	tx, ok := t.tx.(driver.Tx)
	return tx, ok && t.tx != (*sql.Tx)(nil)
}
