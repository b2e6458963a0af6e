# Commits orders, and compares their table with the records that Apache Kafka's console consumer reads.
# shellcheck shell=bash
source "$(dirname "${BASH_SOURCE[0]}")/checks.sh"
source "$deploy/../services/fetch.sh"
jars=$(kafka_home)
broker=kafka-1:9092

sql() { psql --no-psqlrc --quiet --no-align --tuples-only --set ON_ERROR_STOP=1 "$@"; }

# kafka_tool CLASS ARGUMENT...
kafka_tool() {
    java "@$services/short-lived.jvm" "-XX:SharedArchiveFile=$jars.jsa" -cp "$jars/*" \
        "$1" --bootstrap-server "$broker" "${@:2}"
}

start_consumer() {
    kafka_tool org.apache.kafka.tools.consumer.ConsoleConsumer --topic shop.events --from-beginning \
        > "$logs/records" 2> "$logs/consumer.log" &
}

# records FILTER: applies a jq filter to each record that has arrived.
records() { jq --raw-input --raw-output "fromjson? | $1" "$logs/records"; }

create_orders() { sql --file "$deploy/orders.sql"; }

# Commits about ten orders a second, spread over 16 keys.
start_load() {
    while [ ! -e "$work/stop-load" ]; do
        echo "SELECT place_order('load-$((RANDOM % 16))');"
        sleep 0.1
    done | sql > /dev/null &
    load=$!
}

# Fails if an append has failed.
stop_load() {
    touch "$work/stop-load"
    wait "$load"
}

# Commits an order, and waits for the newest order of every key.
assert_delivers() {
    local newest id
    sql <<< "SELECT place_order('probe')" > /dev/null
    newest=$(sql <<< 'SELECT DISTINCT ON (key) id FROM orders ORDER BY key, number DESC')

    for id in $newest; do
        eventually grep --quiet "$id" "$logs/records"
    done
}

# Delivery is at least once, so only the first record of each order counts.
topic_matches_table() {
    diff <(sql <<< 'SELECT key, id FROM orders ORDER BY key COLLATE "C", number') \
        <(records '.aggregate.id + "|" + .payload.id' | awk '!seen[$0]++' | LC_ALL=C sort --stable -t '|' -k 1,1)
}

assert_all_arrived_in_order() {
    eventually topic_matches_table
    echo "$(sql <<< 'SELECT count(*) FROM orders') orders arrived in order, in $(records .eventId | wc -l) records"
}
