package countersign

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"time"
)

// SignedWebhook returns the body and the http.Header with which a subscription would post the event, for a receiver's
// tests. The secret is the subscription's. The payload is not validated. Post the result twice to test a redelivery.
func SignedWebhook(secret string, event OutgoingEvent) (body []byte, header map[string][]string, err error) {
	keys, err := signingKeys(secret)
	if err != nil {
		return nil, nil, err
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

	timestamp, signatures := strconv.FormatInt(now.Unix(), 10), []string{}
	for _, key := range keys {
		signatures = append(signatures, signature(key, id, timestamp, body))
	}
	header = map[string][]string{
		"Content-Type": {"application/json"}, "Webhook-Id": {id}, "Webhook-Timestamp": {timestamp},
		"Webhook-Signature": {strings.Join(signatures, " ")},
	}

	for _, name := range []string{"Traceparent", "Tracestate"} {
		if value, _ := given[strings.ToLower(name)].(string); value != "" {
			header[name] = []string{value}
		}
	}
	return body, header, nil
}
