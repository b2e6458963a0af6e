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

// SQLTx is a *sql.Tx, or a wrapper of one that also has Commit and Rollback. With GORM, pass GORM(tx).
type SQLTx interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
}

// ErrNoTransaction is the error for a nil handle, or one on which the event would commit by itself, such as a *sql.DB.
var ErrNoTransaction = errors.New("not a transaction: pass a pgx.Tx, or call the SQL variant of the method with a *sql.Tx" +
	" or with countersign.GORM(tx) inside db.Transaction")

type serverError interface {
	error
	SQLState() string
}

// SQLState returns the PostgreSQL error code in an error from pgx or lib/pq, or "" if it has none.
func SQLState(err error) string {
	var server serverError
	if errors.As(err, &server) {
		return server.SQLState()
	}
	return ""
}

// detail returns the DETAIL of a server error. Drivers agree on the field's name, but have no method for it.
func detail(err error) string {
	var server serverError
	if errors.As(err, &server) {
		if value := reflect.Indirect(reflect.ValueOf(server)); value.Kind() == reflect.Struct {
			if field := value.FieldByName("Detail"); field.Kind() == reflect.String {
				return field.String()
			}
		}
	}
	return err.Error()
}

type transaction interface {
	// query returns the single value of a statement.
	query(ctx context.Context, statement string, arguments ...any) (string, error)
	exec(ctx context.Context, statement string) error
	rollback(ctx context.Context)
}

// run returns the single value of a statement. If that fails, the transaction cannot commit.
func run(ctx context.Context, tx transaction, statement string, arguments ...any) (string, error) {
	value, err := tx.query(ctx, statement, arguments...)
	if err != nil && SQLState(err) == "" {
		abort(ctx, tx)
	}
	return value, err
}

// abort fails the transaction after an error that the server has not seen, such as a cancelled context.
func abort(ctx context.Context, tx transaction) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 5*time.Second)
	defer cancel()
	if _, err := tx.query(ctx, refuseEvent, "the operation failed in the client"); SQLState(err) == "" {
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
