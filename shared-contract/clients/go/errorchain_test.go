package countersign

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/jackc/pgx/v5/pgconn"
)

// hiding does not include its cause's message.
type hiding struct{ cause error }

func (h *hiding) Error() string { return "hidden" }
func (h *hiding) Unwrap() error { return h.cause }

// endless has a new cause at every depth.
type endless []int

func (e endless) Error() string { return e.Unwrap().Error() }
func (e endless) Unwrap() error { return endless{} }

func TestDescribesTheCausesOfAnError(t *testing.T) {
	refused := errors.New("refused")
	deep := refused
	for range 20 {
		deep = &hiding{deep}
	}

	for want, err := range map[string]error{
		"billing: refused": fmt.Errorf("billing: %w", refused),
		"hidden\ncaused by *errors.errorString: refused":       deep,
		"late\nhidden\ncaused by *errors.errorString: refused": errors.Join(errors.New("late"), &hiding{refused}),
		"*pgconn.PgError (no readable message)":                (*pgconn.PgError)(nil),
	} {
		if got := chainOf(err).description(); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}

	long := chainOf(fmt.Errorf("%s: %w", strings.Repeat("é", 2000), refused)).description()
	if utf8.RuneCountInString(long) > descriptionLength || !strings.HasPrefix(long, "éé") || !strings.HasSuffix(long, "refused") {
		t.Errorf("got %q", long)
	}
}

func TestClassifiesErrorsThatCannotBeWalked(t *testing.T) {
	cyclic, cyclicViolation := new(hiding), new(hiding)
	cyclic.cause = errors.Join(cyclic, cyclic)
	cyclicViolation.cause = errors.Join(cyclicViolation, &pgconn.PgError{Code: "23505"})

	for _, err := range []error{cyclic, endless{}, (*hiding)(nil), (*pgconn.PgError)(nil)} {
		if IsPermanentFailure(err) || SQLState(err) != "" || chainOf(err).description() == "" {
			t.Errorf("a %T is permanent, or has no description", err)
		}
	}
	if !IsPermanentFailure(cyclicViolation) {
		t.Error("the cycle hides the violation")
	}
}
