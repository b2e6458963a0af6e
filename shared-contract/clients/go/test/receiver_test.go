package test

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"countersign"

	"github.com/pressly/goose/v3"
	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	"github.com/twmb/franz-go/pkg/kgo"
)

type receivedVectors struct {
	Records []struct {
		Name    string
		Headers map[string]string
		Value   json.RawMessage
		Context json.RawMessage
	}
	RequestHeaders map[string]string `json:"request_headers"`
	ForwardedHex   map[string]string `json:"forwarded_hex"`
}

func readReceivedVectors() (vectors receivedVectors) {
	check(json.Unmarshal(must(os.ReadFile("../../../golden/received.json")), &vectors))
	return vectors
}

func TestReadsTheContextOfEveryFormat(t *testing.T) {
	for _, record := range readReceivedVectors().Records {
		var headers []kgo.RecordHeader
		for name, value := range record.Headers {
			headers = append(headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
		}
		got, want, millis := must(countersign.EventFromKafka(record.Value, headers, time.Time{})), countersign.Event{}, time.Time{}.UnixMilli()
		check(json.Unmarshal(record.Context, &[]any{&want.CorrelationID, &want.CausationID, &millis, &want.Sequence, &want.EventIndex}))
		equal(t, []any{record.Name, got.CorrelationID, got.CausationID, got.OccurredAt.UnixMilli(), got.Sequence, got.EventIndex},
			fmt.Sprint([]any{record.Name, want.CorrelationID, want.CausationID, millis, want.Sequence, want.EventIndex}))
	}
}

func TestDecodesTheRecordMetadata(t *testing.T) {
	vectors, request, forwarded := readReceivedVectors(), http.Header{}, map[string]string{}
	for name, value := range vectors.RequestHeaders {
		request.Set(name, value)
	}
	metadata := countersign.MetadataFromWebhook(request)
	for name, value := range metadata.Headers {
		forwarded[name] = hex.EncodeToString(value)
	}
	equal(t, forwarded, fmt.Sprint(vectors.ForwardedHex))
	equal(t, metadata.Header("X-Tenant"), `a b+"%é`)
	equal(t, metadata.Traceparent, request.Get("traceparent"))
	equal(t, []any{metadata.CloudEvent, metadata.SchemaType, metadata.Tracestate, metadata.Omitted}, "[map[source:/bank a] bank.Deposited a=%41 2]")
}

func TestTheStandardLibraryVerifiesASignedWebhook(t *testing.T) {
	event := countersign.NewEvent("shop.order.placed", "order-é", 1<<53-1, Placed{42}, countersign.Version(2), countersign.EventID("e-1"),
		countersign.EventIndex(3), countersign.OccurredAt(time.UnixMilli(1772600767890)), countersign.CorrelationID("request-1"),
		countersign.CausationID("command-1"), countersign.TenantID("acme"))
	body, header, err := countersign.SignedWebhook(secret, event)
	check(err)
	check(must(standardwebhooks.NewWebhook(secret)).Verify(body, header))
	var got, want any
	check(json.Unmarshal(body, &got))
	check(json.Unmarshal(readReceivedVectors().Records[0].Value, &want))
	equal(t, got, fmt.Sprint(want))
	_, _, err = countersign.SignedWebhook("hunter2", event)
	equal(t, strings.Contains(fmt.Sprint(err), "24 to 64 bytes"), "true")
}

func TestGooseInstallsTheReceiptsAndThenTheOutbox(t *testing.T) {
	d := newDatabase(t, "destinations.shop.topic = 'shop'")
	must(d.Exec("DROP SCHEMA countersign CASCADE; CREATE TABLE bills (id text)"))
	d.write("1_receipts.sql", succeed(t, d.command("countersign", "migrate", "--only", "receipts", "--sql", "goose")))
	d.write("2_outbox.sql", succeed(t, d.command("countersign", "migrate", "--sql", "goose")))
	migrations := must(goose.NewProvider(goose.DialectPostgres, d.DB, os.DirFS(d.directory)))
	body, header, err := countersign.SignedWebhook(secret, countersign.NewEvent("shop.order.placed", "a", countersign.Unsequenced, Placed{42}))
	check(err)
	deliver := func(bills string) {
		t.Helper()
		check(handleWebhook(d.DB, body, header))
		equal(t, d.column("SELECT id FROM bills"), bills)
	}

	prepare := func() {
		tx := must(d.Begin())
		check(countersign.PrepareTestDatabaseSQL(ctx, tx, nil))
		check(tx.Commit())
	}

	must(migrations.UpByOne(ctx))
	prepare() // marks the empty database for tests
	deliver("{a}")
	deliver("{a}")
	prepare()
	deliver("{a,a}")

	must(migrations.Up(ctx))
	must(migrations.DownTo(ctx, 0))
	deliver("{a,a}")
	// If goose had changed a function's text, it would differ from that of another installation.
	const digest = "SELECT catalog_digest FROM countersign.installation"
	equal(t, d.column(digest), newDatabase(t, "destinations.shop.topic = 'shop'").column(digest))
}
