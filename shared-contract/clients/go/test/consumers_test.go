package test

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"countersign"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func apply(db *sql.DB, event countersign.Event) error {
	inbox := countersign.Inbox{Consumer: "billing"}
	_, err := inbox.HandleSQL(ctx, db, event, func(tx *sql.Tx) error {
		_, err := tx.ExecContext(ctx, "INSERT INTO bills VALUES ($1)", event.AggregateID)
		return err
	})
	return err
}

// handleWebhook posts a request to the guide's receiver.
func handleWebhook(db *sql.DB, body []byte, headers http.Header) error {
	handlers := countersign.Handlers[*sql.Tx]{countersign.OnContract(must(countersign.EventFromWebhook(body)).Contract,
		func(ctx context.Context, tx *sql.Tx, event countersign.Event) error {
			_, err := tx.ExecContext(ctx, "INSERT INTO bills VALUES ($1)", event.AggregateID)
			return err
		})}

	mux := http.NewServeMux()
	mux.HandleFunc("POST /events", func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, 2<<20))
		if err != nil {
			http.Error(w, "cannot read the body", http.StatusInternalServerError)
			return
		}
		status, text, err := inbox.HandleWebhookSQL(r.Context(), secret, r.Header, body, db, handlers)
		if err != nil {
			slog.Error("the receiver is misconfigured", "error", err)
		}
		http.Error(w, text, status) // it writes any status
	})

	request, response := httptest.NewRequest("POST", "/events", bytes.NewReader(body)), httptest.NewRecorder()
	request.Header = headers
	if mux.ServeHTTP(response, request); response.Code != http.StatusOK {
		return errors.New(response.Body.String())
	}
	return nil
}

var (
	parentWait = 5 * time.Minute
	// The recipe checks these at start-up.
	handlers  = countersign.Handlers[*sql.Tx]{billPlaced.External()}
	contracts *countersign.Outbox
)

// consume is the franz-go recipe. It returns when ctx is cancelled.
func consume(ctx context.Context, db *sql.DB, group string, topics []string, deadLetterTopic string) error {
	if err := inbox.CheckHandlersSQL(ctx, db, handlers, contracts); err != nil {
		return err
	}

	orphanedSince := map[string]time.Time{}
	parentMayArrive := func(err error, source string) bool {
		if countersign.SQLState(err) != "23503" {
			return false
		}
		orphanedSince[source] = cmp.Or(orphanedSince[source], time.Now())
		return time.Since(orphanedSince[source]) < parentWait
	}

	client, err := kgo.NewClient(kgo.SeedBrokers(broker), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topics...),
		kgo.DisableAutoCommit(), kgo.BlockRebalanceOnPoll())
	if err != nil {
		return err
	}
	defer client.CloseAllowingRebalance()

	process := func(record *kgo.Record, source string) error {
		event, err := countersign.EventFromKafka(record.Value, record.Headers, record.Timestamp)
		if err == nil {
			err = apply(db, event)
		}
		if parentMayArrive(err, source) {
			return err
		}
		delete(orphanedSince, source)
		if !countersign.IsPermanentFailure(err) {
			return err // nil, or a temporary failure
		}
		reason := cmp.Or(countersign.SQLState(err), err.Error())
		headers := slices.Concat(record.Headers, []kgo.RecordHeader{
			{Key: "dead-letter-source", Value: []byte(source)}, {Key: "dead-letter-reason", Value: []byte(reason)}})
		letter := &kgo.Record{Topic: deadLetterTopic, Key: record.Key, Value: record.Value, Headers: headers}
		if err = client.ProduceSync(ctx, letter).FirstErr(); err == nil {
			slog.Warn("dead-lettered", "record", source)
		}
		return err
	}

	for {
		fetches := client.PollRecords(ctx, 1)
		if ctx.Err() != nil {
			return nil
		}
		fetches.EachError(func(topic string, _ int32, err error) { slog.Warn("cannot fetch", "topic", topic, "error", err) })
		for record := range fetches.RecordsAll() {
			source := fmt.Sprintf("%s/%d/%d", record.Topic, record.Partition, record.Offset)
			if err := process(record, source); err != nil {
				slog.Warn("will retry", "record", source, "error", err)
				client.SetOffsets(map[string]map[int32]kgo.EpochOffset{
					record.Topic: {record.Partition: {Epoch: record.LeaderEpoch, Offset: record.Offset}}})
				time.Sleep(time.Second)
			} else if err := client.CommitRecords(ctx, record); err != nil {
				slog.Warn("cannot commit the offset", "record", source, "error", err) // the inbox ignores a redelivery
			}
		}
		client.AllowRebalance()
	}
}

// consumeUntil runs the recipe until the condition holds.
func consumeUntil(t *testing.T, db *sql.DB, group string, topics []string, deadLetterTopic string, condition func() bool) {
	running, cancel := context.WithCancel(ctx)
	stopped := make(chan error)
	go func() { stopped <- consume(running, db, group, topics, deadLetterTopic) }()
	defer func() { cancel(); check(<-stopped) }()
	waitUntil(t, condition)
}

func read(topics []string, count int) (records []*kgo.Record) {
	limited, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	client := must(kgo.NewClient(kgo.SeedBrokers(broker), kgo.ConsumeTopics(topics...)))
	defer client.Close()
	for len(records) < count {
		check(limited.Err())
		records = append(records, client.PollFetches(limited).Records()...)
	}
	return records
}

func createTopics(t *testing.T, names []string, partitions int32, configs ...kmsg.CreateTopicsRequestTopicConfig) {
	admin := must(kgo.NewClient(kgo.SeedBrokers(broker)))
	create, remove := kmsg.NewPtrCreateTopicsRequest(), kmsg.NewPtrDeleteTopicsRequest()
	metadata := kmsg.NewPtrMetadataRequest()
	for _, name := range names {
		create.Topics = append(create.Topics, kmsg.CreateTopicsRequestTopic{
			Topic: name, NumPartitions: partitions, ReplicationFactor: 1, Configs: configs})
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
	seen := map[string]string{}
	for _, record := range read(topics, len(expected)) {
		e := must(countersign.EventFromKafka(record.Value, record.Headers, record.Timestamp))
		seen[e.ID] = fmt.Sprintf("%s %d %s %s %s", e.Contract, e.Version, e.AggregateID, e.TenantID, string(e.Payload))
		equal(t, e.WrittenAt.Equal(record.Timestamp), "true")
	}
	equal(t, seen, fmt.Sprint(expected))
	consumeUntil(t, d.DB, prefix, topics, prefix+"unused", func() bool { return d.column("SELECT count(*) FROM bills") == "{5}" })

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

func TestRecipeDeadLettersPoisonMessagesAndRetriesTemporaryFailures(t *testing.T) {
	d := newDatabase(t, "destinations.shop.topic = 'shop'")
	// The first attempt to insert "b" loses its connection.
	must(d.Exec(`CREATE SEQUENCE attempts;
		CREATE TABLE bills (id text CHECK (id <> 'hunter2'), position serial, CHECK (CASE WHEN id <> 'b' THEN true
			WHEN nextval('attempts') > 1 THEN true ELSE pg_terminate_backend(pg_backend_pid()) AND pg_sleep(60) IS NULL END))`))
	topic := "client-go-" + strings.ToLower(rand.Text())
	rejecting, deadLetters := topic+"-rejecting", topic+"-dead-letters"
	createTopics(t, []string{topic, deadLetters}, 1)
	createTopics(t, []string{rejecting}, 1, kmsg.CreateTopicsRequestTopicConfig{Name: "max.message.bytes", Value: new("1")})
	envelope := func(id, aggregate string) string {
		return fmt.Sprintf(`{"eventId":"%s","aggregate":{"id":"%s"},"payload":{}}`, id, aggregate)
	}
	poison := []string{envelope("e-2", "hunter2"), "hunter2", envelope("e-1", "other"), envelope("e-3", `\u0000`)}
	values := slices.Concat([]string{envelope("e-1", "a")}, poison, []string{envelope("e-5", "b"), envelope("e-1", "a"), envelope("e-6", "c")})
	client := must(kgo.NewClient(kgo.SeedBrokers(broker)))
	defer client.Close()
	for _, value := range values {
		headers := []kgo.RecordHeader{{Key: "origin", Value: []byte("test")}}
		check(client.ProduceSync(ctx, &kgo.Record{Topic: topic, Key: []byte("key"), Value: []byte(value), Headers: headers}).FirstErr())
	}
	offset := func() int64 {
		request := kmsg.NewPtrOffsetFetchRequest()
		request.Group, request.Topics = topic, []kmsg.OffsetFetchRequestTopic{{Topic: topic, Partitions: []int32{0}}}
		return must(request.RequestWith(ctx, client)).Topics[0].Partitions[0].Offset
	}
	logged := captureLog(t)

	consumeUntil(t, d.DB, topic, []string{topic}, rejecting, func() bool { return logged(topic+"/0/1 ") >= 2 })
	equal(t, []any{offset(), d.column("SELECT id FROM bills")}, "[1 {a}]")

	consumeUntil(t, d.DB, topic, []string{topic}, deadLetters, func() bool { return offset() == int64(len(values)) })
	equal(t, d.column("SELECT id FROM bills ORDER BY position"), "{a,b,c}")
	equal(t, d.column("SELECT last_value FROM attempts"), "{2}")
	reasons := []string{"23514", "malformed", "different content", "22021"}
	for i, letter := range read([]string{deadLetters}, len(poison)) {
		equal(t, fmt.Sprintf("%s %s %s %s", letter.Key, letter.Value, letter.Headers[0].Value, letter.Headers[1].Value),
			fmt.Sprintf("key %s test %s/0/%d", poison[i], topic, i+1))
		equal(t, strings.Contains(string(letter.Headers[2].Value), reasons[i]), "true")
	}
	equal(t, []int{logged("hunter2"), logged("dead-lettered")}, "[0 4]")
}

func TestTheRecipeWaitsABoundedTimeForAParentFromAnotherTopic(t *testing.T) {
	d, logged := newDatabase(t, "destinations.shop.topic = 'shop'"), captureLog(t)
	must(d.Exec(`CREATE TABLE bills (id text PRIMARY KEY,
		parent text GENERATED ALWAYS AS (nullif(split_part(id, '/', 1), id)) STORED REFERENCES bills)`))
	children := "client-go-" + strings.ToLower(rand.Text())
	parents, deadLetters := children+"-parents", children+"-dead-letters"
	createTopics(t, []string{children, parents, deadLetters}, 1)
	client := must(kgo.NewClient(kgo.SeedBrokers(broker)))
	defer client.Close()
	send := func(topic string, ids ...string) {
		for _, id := range ids {
			value := fmt.Appendf(nil, `{"eventId":%q,"aggregate":{"id":%[1]q},"payload":{}}`, id)
			check(client.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: value}).FirstErr())
		}
	}

	send(children, "a/1", "missing/1", "a/2")
	consumeUntil(t, d.DB, children, []string{children, parents}, deadLetters, func() bool {
		waitUntil(t, func() bool { return logged(children+"/0/0") > 0 })
		send(parents, "a")
		waitUntil(t, func() bool { return logged(children+"/0/1") > 0 })
		return true
	})
	equal(t, []any{logged("dead-lettered"), d.column("SELECT id FROM bills ORDER BY id")}, "[0 {a,a/1}]")

	defer func(original time.Duration) { parentWait = original }(parentWait)
	parentWait = 500 * time.Millisecond
	consumeUntil(t, d.DB, children, []string{children}, deadLetters, func() bool { return d.column("SELECT count(*) FROM bills") == "{3}" })
	equal(t, logged("dead-lettered"), "1")
}

func TestTheRecipeRefusesAMisspelledHandlerBeforeItConsumes(t *testing.T) {
	d, _ := withContract(t)
	defer func(original countersign.Handlers[*sql.Tx]) { handlers = original }(handlers)
	handlers = countersign.Handlers[*sql.Tx]{route[Placed]("shop.order.plcaed")}
	limited, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()

	equal(t, places(consume(limited, d.DB, "unused", []string{"unused"}, "unused")), "shop.order.plcaed")
}

// captureLog returns a function that counts a text in the log.
func captureLog(t *testing.T) func(text string) int {
	file, logger, writer := must(os.Create(filepath.Join(t.TempDir(), "log"))), slog.Default(), log.Writer()
	t.Cleanup(func() { log.SetOutput(writer); slog.SetDefault(logger); file.Close() })
	slog.SetDefault(slog.New(slog.NewTextHandler(file, nil)))
	return func(text string) int { return strings.Count(string(must(os.ReadFile(file.Name()))), text) }
}

// One consumer cannot log in to PostgreSQL until another has taken over and finished one of its two partitions.
func TestTheRecipeWaitsOutAnOutageAndCommitsNoRevokedPartition(t *testing.T) {
	d, logged := newDatabase(t, "destinations.shop.topic = 'shop'"), captureLog(t)
	must(d.Exec("CREATE TABLE bills (id text)"))
	topic := "client-go-" + strings.ToLower(rand.Text())
	deadLetters := topic + "-dead-letters"
	createTopics(t, []string{topic, deadLetters}, 2)
	client := must(kgo.NewClient(kgo.SeedBrokers(broker), kgo.RecordPartitioner(kgo.ManualPartitioner())))
	defer client.Close()
	for i := range int32(40) {
		headers := []kgo.RecordHeader{{Key: "id", Value: fmt.Append(nil, "e-", i)}}
		check(client.ProduceSync(ctx, &kgo.Record{Topic: topic, Partition: i % 2, Value: []byte("{}"), Headers: headers}).FirstErr())
	}
	var isAvailable atomic.Bool
	db := stdlib.OpenDB(*must(pgx.ParseConfig(d.url)), stdlib.OptionBeforeConnect(func(_ context.Context, config *pgx.ConnConfig) error {
		config.RuntimeParams["timezone"] = map[bool]string{true: "UTC", false: "Nowhere/Else"}[isAvailable.Load()]
		return nil
	}))
	defer db.Close()
	var offsets [2]int64
	committed := func() int64 {
		request := kmsg.NewPtrOffsetFetchRequest()
		request.Group, request.Topics = topic, []kmsg.OffsetFetchRequestTopic{{Topic: topic, Partitions: []int32{0, 1}}}
		for _, partition := range must(request.RequestWith(ctx, client)).Topics[0].Partitions {
			offset := max(partition.Offset, 0)
			if offset < offsets[partition.Partition] {
				t.Errorf("an offset moved from %d back to %d", offsets[partition.Partition], offset)
			}
			offsets[partition.Partition] = offset
		}
		return offsets[0] + offsets[1]
	}
	consumeUntil(t, db, topic, []string{topic}, deadLetters, func() bool {
		waitUntil(t, func() bool { return logged("22023") > 0 })
		consumeUntil(t, d.DB, topic, []string{topic}, deadLetters, func() bool {
			total := committed()
			isAvailable.CompareAndSwap(false, total >= 20)
			return total == 40
		})
		return true
	})
	equal(t, []any{committed(), d.column("SELECT count(*) FROM bills"), logged("dead-lettered")}, "[40 {40} 0]")
}

func TestTheWebhookRecipeTakesTheLargestEvent(t *testing.T) {
	d := newDatabase(t, "destinations.shop.topic = 'shop'")
	must(d.Exec("CREATE TABLE bills (id text)"))
	payload := map[string]string{"customer": strings.Repeat("x", 1_048_588)}
	body, headers, err := countersign.SignedWebhook(secret, countersign.NewEvent("shop.order.placed", "a", 1, payload))
	check(errors.Join(err, handleWebhook(d.DB, body, headers)))
	equal(t, d.column("TABLE bills"), "{a}")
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
