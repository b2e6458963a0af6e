package countersign

import (
	"reflect"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

// serverError is an error of pgx or lib/pq.
type serverError interface {
	error
	SQLState() string
}

// fieldError is an error of bun's pgdriver, whose fields have the codes of PostgreSQL's protocol.
type fieldError interface {
	error
	Field(code byte) string
}

// SQLState returns the PostgreSQL error code in an error from pgx, lib/pq or bun's pgdriver, or "" if it has none.
func SQLState(err error) string {
	if server, ok := asError[serverError](err); ok {
		return orZero(server.SQLState)
	}
	state, _ := errorField(err, 'C', "Code")
	return state
}

// IsPermanentFailure reports whether an error from parsing or handling an event means that the event can never be
// applied, and should be dead-lettered. That is so for [Reject], if it matches [ErrInbox], and when PostgreSQL rejected a
// statement's data (SQLSTATE class 22 or 23). Retry any other error. That includes a failed login, which can have the same
// SQLSTATE.
func IsPermanentFailure(err error) bool {
	if verdict := verdictOf(err); verdict != nil {
		_, isRejected := verdict.(*RejectError)
		return isRejected
	}

	severity, _ := errorField(err, 'V', "Severity")
	_, hasNotBegun := asError[beginError](err)
	_, hasNotConnected := asError[*pgconn.ConnectError](err)
	if severity == "FATAL" || hasNotBegun || hasNotConnected {
		return false
	}

	state := SQLState(err)
	return isError(err, ErrInbox) || strings.HasPrefix(state, "22") || strings.HasPrefix(state, "23")
}

// beginError kept a transaction from beginning, so the event did not cause it.
type beginError struct{ error }

func (e beginError) Unwrap() error { return e.error }

// cannotBegin marks an error that would pass for a permanent one, as lib/pq's does if the server translates "FATAL".
func cannotBegin(err error) error {
	if IsPermanentFailure(err) {
		return beginError{err}
	}
	return err
}

// detail returns the DETAIL of a server error.
func detail(err error) string {
	if text, ok := errorField(err, 'D', "Detail"); ok {
		return text
	}
	return err.Error()
}

// constraint returns the name of the constraint that a server error reports, or "".
func constraint(err error) string {
	if name, ok := errorField(err, 'n', "ConstraintName"); ok {
		return name
	}
	name, _ := errorField(err, 'n', "Constraint") // lib/pq's name
	return name
}

// errorField returns a field of a server error, by its name in pgx and lib/pq, which have no method for it.
func errorField(err error, code byte, name string) (string, bool) {
	if fields, ok := asError[fieldError](err); ok {
		return orZero(func() string { return fields.Field(code) }), true
	}
	server, _ := asError[serverError](err)
	text, ok := field(reflect.ValueOf(server), name).(string)
	return text, ok
}

// failsCommit reports whether the error has aborted the transaction, in a driver whose Commit then fails.
// pgdriver's would report success.
func failsCommit(err error) bool {
	server, ok := asError[serverError](err)
	return ok && server.SQLState() != ""
}
