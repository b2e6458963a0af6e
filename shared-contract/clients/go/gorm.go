package countersign

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"reflect"
	"runtime"
	"strings"
)

// GORM returns the transaction of a *gorm.DB, such as the argument of a hook or of db.Transaction.
//
// Unlike tx.Statement.ConnPool, it knows of DryRun mode, in which GORM runs hooks but writes no rows. An append then
// only validates its event and returns an empty id, and Receive returns false.
func GORM(db any) SQLTx {
	// Reflection keeps GORM out of the dependencies of every other user.
	pool, isPool := field(reflect.ValueOf(db), "Statement", "ConnPool").(SQLTx)
	dry, hasMode := field(reflect.ValueOf(db), "Config", "DryRun").(bool)
	switch {
	case !isPool || !hasMode:
		return notGORM{}
	case dry:
		return dryRun{}
	}
	return pool
}

func field(value reflect.Value, path ...string) any {
	for _, name := range path {
		if value = reflect.Indirect(value); value.Kind() != reflect.Struct {
			return nil
		}
		value = value.FieldByName(name)
	}
	if !value.IsValid() || !value.CanInterface() {
		return nil
	}
	return value.Interface()
}

type notGORM struct{}

func (notGORM) QueryContext(context.Context, string, ...any) (*sql.Rows, error) {
	return nil, fmt.Errorf("the argument of GORM is %w", ErrNoTransaction)
}

type dryRun struct{ notGORM }

func isDryRun(tx transaction) bool {
	handle, _ := tx.(sqlTransaction)
	_, dry := handle.tx.(dryRun)
	return dry
}

// warnOfHookWithoutWrite reports a GORM hook that runs after a statement which wrote nothing. That is no proof of an
// error: Save, for one, runs an update's hooks before it falls back to an insert.
func warnOfHookWithoutWrite(ctx context.Context, tx transaction) {
	if _, ok := tx.(sqlTransaction); !ok || !inAfterWriteHook() {
		return
	}
	if nothing, _ := tx.query(ctx, "SELECT (pg_current_xact_id_if_assigned() IS NULL)::text"); nothing == "true" {
		slog.WarnContext(ctx, "countersign: a GORM hook appends an event although its transaction has written no row;"+
			" for DryRun mode, pass countersign.GORM(tx)")
	}
}

func inAfterWriteHook() bool {
	var callers [32]uintptr
	frames := runtime.CallersFrames(callers[:runtime.Callers(3, callers[:])])
	for more := true; more; {
		var frame runtime.Frame
		frame, more = frames.Next()
		switch strings.TrimPrefix(frame.Function, "gorm.io/gorm/callbacks.") {
		case "AfterCreate", "AfterUpdate", "AfterDelete":
			return true
		}
	}
	return false
}
