package test

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"testing"
	"time"

	"countersign"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Sarama fills a topic with its default partitioner, and the relay then sends the same keys.
func TestKeysKeepSaramasPartitions(t *testing.T) {
	topic := "client-go-" + strings.ToLower(rand.Text())
	createTopics(t, []string{topic}, 7)
	var messages []*sarama.ProducerMessage
	var events []countersign.OutgoingEvent
	for number := range 1000 {
		key := fmt.Sprintf([]string{"%d", "order-%d", "%d-größe-ß", "주문 %d", "%d📦"}[number%5], number)
		messages = append(messages,
			&sarama.ProducerMessage{Topic: topic, Key: sarama.StringEncoder(key), Value: sarama.StringEncoder("{}")})
		events = append(events, placed(key, 1))
	}
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	config.Producer.Retry.Max = 100 // the new partitions may not have leaders yet
	producer := must(sarama.NewSyncProducer([]string{broker}, config))
	defer producer.Close()
	check(producer.SendMessages(messages))
	expected, used := map[string]int32{}, map[int32]bool{}
	for _, message := range messages {
		expected[string(must(message.Key.Encode()))], used[message.Partition] = message.Partition, true
	}
	equal(t, []int{len(expected), len(used)}, "[1000 7]")

	d := newDatabase(t, fmt.Sprintf(`[destinations.shop]
		topic = %q
		format = "payload"
		key = "aggregate-id"
		partitioner = "fnv1a"`, topic))
	d.write("contracts/shop.order.placed.v1.toml", "aggregate = 'order'\ndestination = 'shop'")
	d.write("contracts/shop.order.placed.v1.schema.json", schema)
	succeed(t, d.command("countersign", "contracts", "publish"))
	tx := must(d.Begin())
	must(d.outbox().AppendManySQL(ctx, tx, events...))
	check(tx.Commit())
	relay := d.command("countersign", "serve")
	check(relay.Start())
	defer func() { _ = relay.Process.Kill(); _ = relay.Wait() }()

	limited, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	client := must(kgo.NewClient(kgo.SeedBrokers(broker), kgo.ConsumeTopics(topic)))
	defer client.Close()
	for relayed := map[string]bool{}; len(relayed) < len(expected); check(limited.Err()) {
		for _, record := range client.PollFetches(limited).Records() {
			if want, known := expected[string(record.Key)]; !known || record.Partition != want {
				t.Fatalf("key %q is in partition %d, but Sarama chose %d", record.Key, record.Partition, want)
			}
			if len(record.Headers) > 0 {
				relayed[string(record.Key)] = true
			}
		}
	}
}
