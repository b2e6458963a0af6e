package countersign

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"time"
)

// SignedWebhook returns the body and the http.Header with which a subscription would post the event, for a receiver's
// tests. The secret is the subscription's. The payload is not validated. Post the result twice to test a redelivery.
func SignedWebhook(secret string, event OutgoingEvent) (body []byte, header map[string][]string, err error) {
	key, err := base64.StdEncoding.DecodeString(strings.TrimPrefix(secret, "whsec_"))
	if err != nil || len(key) < 24 || len(key) > 64 {
		return nil, nil, errors.New("the secret must be 24 to 64 bytes in base64, with or without the prefix whsec_")
	}

	given, now := new(Outbox).arguments(context.Background(), event), time.Now()
	id := cmp.Or[any](given["event_id"], rand.Text()).(string)
	envelope := map[string]any{
		"envelopeVersion": 1, "eventId": id, "contractId": event.contract, "payloadVersion": given["version"],
		"logicalDestination": "test", "contentType": "application/json", "tenantId": given["tenant_id"],
		"correlationId": cmp.Or[any](given["correlation_id"], id), "causationId": given["causation_id"],
		"occurredAt": cmp.Or[any](given["occurred_at"], now).(time.Time).UTC().Format("2006-01-02T15:04:05.000Z"),
		"aggregate": map[string]any{
			"type": "test", "id": event.aggregateID, "sequence": cmp.Or[any](given["sequence"], 1), "eventIndex": given["event_index"],
		},
	}
	maps.DeleteFunc(envelope, func(_ string, value any) bool { return value == nil })
	envelope["payload"] = addressable(event.payload)

	if body, err = json.Marshal(envelope); err != nil {
		return nil, nil, fmt.Errorf("cannot marshal the payload: %w", err)
	}

	timestamp, signature := strconv.FormatInt(now.Unix(), 10), hmac.New(sha256.New, key)
	fmt.Fprintf(signature, "%s.%s.%s", id, timestamp, body)
	header = map[string][]string{
		"Content-Type": {"application/json"}, "Webhook-Id": {id}, "Webhook-Timestamp": {timestamp},
		"Webhook-Signature": {"v1," + base64.StdEncoding.EncodeToString(signature.Sum(nil))},
	}

	for _, name := range []string{"Traceparent", "Tracestate"} {
		if value, _ := given[strings.ToLower(name)].(string); value != "" {
			header[name] = []string{value}
		}
	}
	return body, header, nil
}
