package countersign

import (
	"cmp"
	"crypto/sha256"
	"fmt"
	"regexp"
	"strings"

	"github.com/jackc/pgx/v5"
)

var (
	validRequestID = regexp.MustCompile(`^[A-Za-z0-9][\w.:-]{0,127}$`)
	notInRequestID = regexp.MustCompile(`[^\w.:-]`)
)

// CausedBy gives the new event the correlation ID, the tenant and the trace of a received one, and that event's ID as its
// causation ID. Other options take precedence, in any order. An inherited correlation or causation ID is normalized if it
// is invalid. A tenant is not, because that would make it another tenant.
func CausedBy(cause Event) Option {
	inherited := map[string]string{
		"correlation_id": normalized(cmp.Or(cause.CorrelationID, cause.ID)),
		"causation_id":   normalized(cause.ID),
		"tenant_id":      cause.TenantID,
	}
	return func(arguments pgx.NamedArgs) {
		arguments[causeArgument] = cause
		for name, value := range inherited {
			if arguments[name] == nil && value != "" {
				arguments[name] = value
			}
		}
	}
}

// normalized does what countersign.normalize_request_id does, which a strict outbox does not call.
func normalized(given string) string {
	id := requestID(given)
	if validRequestID.MatchString(id) {
		return id
	}

	hash := sha256.Sum256([]byte(id))
	return strings.TrimLeft(fmt.Sprintf("%.64s-%x", notInRequestID.ReplaceAllString(id, "_"), hash[:8]), "._:-")
}
