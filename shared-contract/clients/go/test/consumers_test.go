package test

import (
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"countersign"

	"github.com/segmentio/kafka-go"
	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func apply(db *sql.DB, event countersign.Event) error {
	tx := must(db.BeginTx(ctx, nil))
	defer tx.Rollback()
	isNew, err := countersign.Inbox{Consumer: "billing"}.ReceiveSQL(ctx, tx, event)
	if err != nil || !isNew {
		return err
	}
	if _, err := tx.ExecContext(ctx, "INSERT INTO bills VALUES ($1)", event.AggregateID); err != nil {
		return err
	}
	return tx.Commit()
}

func handleWebhook(db *sql.DB, body []byte, headers http.Header) error {
	webhook := must(standardwebhooks.NewWebhook(secret))
	if err := webhook.Verify(body, headers); err != nil {
		return err
	}
	event, err := countersign.EventFromWebhook(body)
	if err != nil {
		return err
	}
	return apply(db, event)
}

func handleRecord(db *sql.DB, client *kgo.Client, record *kgo.Record) error {
	event, err := countersign.EventFromKafka(record.Value, record.Headers, record.Timestamp)
	if err != nil {
		return err
	}
	if err := apply(db, event); err != nil {
		return err
	}
	return client.CommitRecords(ctx, record)
}

func createTopics(t *testing.T, names []string, partitions int32) {
	admin := must(kgo.NewClient(kgo.SeedBrokers(broker)))
	create, remove := kmsg.NewPtrCreateTopicsRequest(), kmsg.NewPtrDeleteTopicsRequest()
	metadata := kmsg.NewPtrMetadataRequest()
	for _, name := range names {
		create.Topics = append(create.Topics, kmsg.CreateTopicsRequestTopic{Topic: name, NumPartitions: partitions, ReplicationFactor: 1})
		remove.Topics = append(remove.Topics, kmsg.DeleteTopicsRequestTopic{Topic: &name})
		metadata.Topics = append(metadata.Topics, kmsg.MetadataRequestTopic{Topic: &name})
	}
	must(create.RequestWith(ctx, admin))
	t.Cleanup(func() { must(remove.RequestWith(ctx, admin)); admin.Close() })
	waitUntil(t, func() bool {
		for _, topic := range must(metadata.RequestWith(ctx, admin)).Topics {
			if topic.ErrorCode != 0 {
				return false
			}
		}
		return true
	})
}

// The real relay sends every wire format to franz-go and kafka-go, and a webhook.
func TestRelayedEventsAreAppliedOnce(t *testing.T) {
	type request struct {
		body    []byte
		headers http.Header
	}
	requests := make(chan request, 100)
	server := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		requests <- request{body, r.Header}
	}))
	defer server.Close()
	prefix := "client-go-" + strings.ToLower(rand.Text()) + "-"
	profile := fmt.Sprintf(`[subscriptions.%sbilling]
		destination = "payload"
		contracts = ["shop.payload.placed"]
		url = %q
		secret = "secret://env/BILLING_SECRET"`, prefix, server.URL+"/events")
	contracts := map[string]string{"shop.order.erased": "'envelope'\ntombstone = true"}
	var topics []string
	for _, format := range []string{"payload", "envelope", "cloudevents", "cloudevents-structured"} {
		topics = append(topics, prefix+format)
		contracts["shop."+strings.TrimPrefix(format, "cloudevents-")+".placed"] = "'" + format + "'"
		profile += fmt.Sprintf("\n[destinations.%s]\ntopic = %q\nformat = %[1]q\ncompaction = 'allowed'", format, prefix+format)
	}
	createTopics(t, topics, 1)
	d := newDatabase(t, profile)
	for contract, settings := range contracts {
		d.write("contracts/"+contract+".v1.toml", "aggregate = 'order'\ndestination = "+settings)
		d.write("contracts/"+contract+".v1.schema.json", schema)
	}
	succeed(t, d.command("countersign", "contracts", "publish"))
	must(d.Exec("CREATE TABLE bills (id text)"))

	outbox, tx, expected := d.outbox(), must(d.Begin()), map[string]string{}
	for contract := range contracts {
		name := strings.Split(contract, ".")[1]
		payload, tenant, options := `{"total":42}`, "acme", []countersign.Option{countersign.TenantID("acme")}
		if name == "order" { // A tombstone has neither.
			payload, tenant, options = "", "", nil
		}
		id := must(outbox.AppendSQL(ctx, tx, contract, name, 1, Placed{42}, options...))
		expected[id] = fmt.Sprint(contract, " 1 ", name, " ", tenant, " ", payload)
	}
	check(tx.Commit())
	relay := d.command("countersign", "serve")
	check(relay.Start())
	defer func() { _ = relay.Process.Kill(); _ = relay.Wait() }()

	limited, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	client := must(kgo.NewClient(
		kgo.SeedBrokers(broker), kgo.ConsumeTopics(topics...), kgo.ConsumerGroup(prefix), kgo.DisableAutoCommit()))
	defer client.Close()
	seen := map[string]string{}
	for len(seen) < len(expected) {
		check(limited.Err())
		client.PollFetches(limited).EachRecord(func(record *kgo.Record) {
			e := must(countersign.EventFromKafka(record.Value, record.Headers, record.Timestamp))
			seen[e.ID] = fmt.Sprintf("%s %d %s %s %s", e.Contract, e.Version, e.AggregateID, e.TenantID, string(e.Payload))
			equal(t, e.WrittenAt.Equal(record.Timestamp), "true")
			check(handleRecord(d.DB, client, record))
			check(handleRecord(d.DB, client, record))
		})
	}
	equal(t, seen, fmt.Sprint(expected))

	reader := kafka.NewReader(kafka.ReaderConfig{Brokers: []string{broker}, Topic: topics[0], MaxWait: 100 * time.Millisecond})
	defer reader.Close()
	message := must(reader.FetchMessage(limited))
	check(apply(d.DB, must(countersign.EventFromKafka(message.Value, message.Headers, message.Time))))
	equal(t, d.column("SELECT id FROM bills ORDER BY id"), "{cloudevents,envelope,order,payload,structured}")

	// The webhook carries an event that Kafka delivered too, as if to another consumer.
	must(d.Exec("DELETE FROM countersign.inbox_receipt; DELETE FROM bills"))
	waitUntil(t, func() bool { return len(requests) > 0 })
	webhook := <-requests
	check(handleWebhook(d.DB, webhook.body, webhook.headers))
	check(handleWebhook(d.DB, webhook.body, webhook.headers))
	equal(t, d.column("SELECT id FROM bills"), "{payload}")
}

func TestRecordsOfOtherProducers(t *testing.T) {
	parse := func(value, header, text string) (countersign.Event, error) {
		headers := []kgo.RecordHeader{{Key: header, Value: []byte(text)}, {Key: "reason"}}
		return countersign.EventFromKafka([]byte(value), headers, time.UnixMilli(-1))
	}
	event := must(parse(`{"total":1}`, "id", "debezium-1"))
	equal(t, []any{event, string(event.Payload), event.WrittenAt.IsZero()}, `[event "debezium-1" ( v0) {"total":1} true]`)

	malformed := func(_ countersign.Event, err error) {
		t.Helper()
		if !errors.Is(err, countersign.ErrMalformedEvent) || strings.Contains(err.Error(), "secret") {
			t.Error(err)
		}
	}
	malformed(parse("secret", "id", "e-1"))
	for _, value := range []string{"", "secret", `["secret"]`, `{"id":7}`, `{"aggregate":{"id":"a"},"payload":{}}`} {
		malformed(parse(value, "other", "header"))
		malformed(parse(value, "content-type", "application/cloudevents+json"))
		malformed(countersign.EventFromWebhook([]byte(value)))
	}
}

func TestDeduplicatesAValueThatTheApplicationDecodes(t *testing.T) {
	type Order struct{ ID string }
	decode := func(value []byte, order *Order) error {
		order.ID = fmt.Sprint("order-", value[5])
		return nil
	}
	handle := func(db *sql.DB, record *kgo.Record) error {
		var order Order
		if err := decode(record.Value, &order); err != nil {
			return err
		}
		return apply(db, countersign.Event{ID: order.ID, Content: record.Value, AggregateID: order.ID})
	}
	d, _ := withContract(t)
	must(d.Exec("CREATE TABLE IF NOT EXISTS bills (id text)"))
	for range 2 {
		check(handle(d.DB, &kgo.Record{Value: []byte{0, 0, 0, 0, 1, 255}}))
	}
	equal(t, d.column("TABLE bills"), "{order-255}")
}
