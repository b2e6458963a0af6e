package countersign

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"database/sql"
	"encoding/base64"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
)

const timestampTolerance = 5 * time.Minute

// ErrInvalidSecret means that a subscription's secret is malformed.
var ErrInvalidSecret = ownErrorf("each line of the secret must be 24 to 64 bytes in base64, with or without the prefix whsec_")

// HandleWebhook verifies a subscription's request, calls [Inbox.Dispatch], and returns the HTTP status and the plain text
// to respond with. It takes the request's http.Header and its raw body.
//
// The status is 200 for an applied event or a duplicate, 401 for a wrong signature, 422 for a permanent failure, 503 for
// [RetryLater], and 500 for any other error, which it logs. The error is only for the caller's own mistakes,
// [ErrInvalidSecret] and [ErrInvalidHandlers], and comes with the status 500.
func (i Inbox) HandleWebhook(
	ctx context.Context, secret string, header map[string][]string, body []byte, db PgxDB, handlers Handlers[pgx.Tx],
) (status int, text string, err error) {
	return handlers.webhook(ctx, i, secret, header, body, func(event Event) (bool, error) {
		return i.Dispatch(ctx, db, event, handlers)
	})
}

// HandleWebhookSQL is [Inbox.HandleWebhook] for database/sql.
func (i Inbox) HandleWebhookSQL(
	ctx context.Context, secret string, header map[string][]string, body []byte, db *sql.DB, handlers Handlers[*sql.Tx],
) (status int, text string, err error) {
	return handlers.webhook(ctx, i, secret, header, body, func(event Event) (bool, error) {
		return i.DispatchSQL(ctx, db, event, handlers)
	})
}

// HandleWebhookTx is [Inbox.HandleWebhook] for the transactions of [HandleTx].
func HandleWebhookTx[Tx ownTx](
	ctx context.Context, inbox Inbox, secret string, header map[string][]string, body []byte,
	begin func(context.Context) (Tx, error), handlers Handlers[Tx],
) (status int, text string, err error) {
	return handlers.webhook(ctx, inbox, secret, header, body, func(event Event) (bool, error) {
		return DispatchTx(ctx, inbox, begin, event, handlers)
	})
}

// HandleWebhookGORM is [Inbox.HandleWebhook] for a *gorm.DB.
func HandleWebhookGORM[DB gormDB[DB]](
	ctx context.Context, inbox Inbox, secret string, header map[string][]string, body []byte, db DB, handlers Handlers[DB],
) (status int, text string, err error) {
	return handlers.webhook(ctx, inbox, secret, header, body, func(event Event) (bool, error) {
		return DispatchGORM(ctx, inbox, db, event, handlers)
	})
}

// webhook has the statuses as numbers, because net/http would add to every user's binary.
func (h Handlers[Tx]) webhook(
	ctx context.Context, inbox Inbox, secret string, header map[string][]string, body []byte, dispatch func(Event) (bool, error),
) (int, string, error) {
	keys, err := signingKeys(secret)
	if err = cmp.Or(err, h.check()); err != nil {
		return 500, err.Error(), err
	}
	if problem := verify(keys, byPlainName(header), body); problem != "" {
		slog.WarnContext(ctx, "countersign: refused a request", "subscription", inbox.Consumer, "problem", problem)
		return 401, problem, nil
	}

	var isNew bool
	event, err := EventFromWebhook(body, header)
	if err == nil {
		isNew, err = dispatch(event)
	}

	switch {
	case err != nil:
		logFailure(ctx, inbox.Consumer, event, err)
		status, text := failureResponse(err)
		return status, text, nil
	case isNew:
		return 200, "applied", nil
	}
	return 200, "duplicate", nil
}

func failureResponse(err error) (int, string) {
	switch verdict := verdictOf(err).(type) {
	case *RetryLaterError:
		return 503, "the handler asked to be retried later"
	case *RejectError:
		return 422, verdict.Error()
	}

	text := cmp.Or(ownMessage(err), chainOf(err).types())
	if state := SQLState(err); state != "" {
		text += " (SQLSTATE " + state + ")"
	}
	if IsPermanentFailure(err) {
		return 422, text
	}
	return 500, text
}

// verify returns why a request lacks a valid Standard Webhooks signature, or "".
func verify(keys [][]byte, header map[string]string, body []byte) string {
	id, timestamp, given := header["webhook-id"], header["webhook-timestamp"], strings.Fields(header["webhook-signature"])
	seconds, err := strconv.ParseUint(timestamp, 10, 40)
	if id == "" || err != nil || len(given) == 0 {
		return "the request needs the headers webhook-id, webhook-timestamp and webhook-signature"
	}
	if time.Since(time.Unix(int64(seconds), 0)).Abs() > timestampTolerance {
		return "webhook-timestamp is over 5 minutes from the receiver's time; check the clocks"
	}

	for _, key := range keys {
		expected := []byte(signature(key, id, timestamp, body))
		for _, one := range given {
			if hmac.Equal([]byte(one), expected) {
				return ""
			}
		}
	}
	return "the signature does not match; pass the subscription's secret and the raw body"
}

// signingKeys returns the key on each line of a subscription's secret.
func signingKeys(secret string) (keys [][]byte, err error) {
	for line := range strings.FieldsSeq(secret) {
		key, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(line, "whsec_"))
		if err != nil || len(key) < 24 || len(key) > 64 {
			return nil, ErrInvalidSecret
		}
		keys = append(keys, key)
	}

	if keys == nil {
		return nil, ErrInvalidSecret
	}
	return keys, nil
}

// signature returns one entry of the header webhook-signature.
func signature(key []byte, id, timestamp string, body []byte) string {
	digest := hmac.New(sha256.New, key)
	fmt.Fprintf(digest, "%s.%s.%s", id, timestamp, body)
	return "v1," + base64.StdEncoding.EncodeToString(digest.Sum(nil))
}
