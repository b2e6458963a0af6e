#!/usr/bin/env bash
# The outbox demo, in a temporary folder: outbox.sh BUILD_FOLDER [--keep]. `cargo xtask demo outbox` runs it on new servers,
# and sets DATABASE_URL, KAFKA, RECEIVER_PORT and CONSOLE_PORT.
set -euo pipefail
root=$(cd "$(dirname "$0")/../.." && pwd)
PATH=$1:$PATH keep=${2:-}
work=$(mktemp -d)
export TMPDIR=$work # for the relay's socket
cd "$work"

finish() {
    local status=$? running
    mapfile -t running < <(jobs -p)
    kill "${running[@]}" 2> /dev/null || true
    wait

    if ((status != 0)); then tail -n 20 ./*.log | grep -iv token >&2 || true; fi
    rm -rf "$work"
}
trap finish EXIT

sql() { psql "$DATABASE_URL" --no-psqlrc --quiet --no-align --tuples-only --set ON_ERROR_STOP=1 "$@"; }
committed() { sql --command 'SELECT count(*) FROM orders'; }
received() { wc -l < record; }
report() { echo "   $(committed) orders are committed, and the receiver has $(received)."; }

start_relay() {
    countersign serve >> relay.log 2>&1 &
    relay=$!
}

start_receiver() {
    python3 "$root/xtask/demo/receiver.py" "$RECEIVER_PORT" record >> receiver.log 2>&1 &
    receiver=$!
}

# place_orders COUNT: commits each order with its event, about 50 a second, for eight aggregates in turn.
place_orders() {
    for number in $(seq "$1"); do
        echo "SELECT place_order('customer-$((number % 8))'); SELECT pg_sleep(0.02);"
    done | sql > /dev/null
}

# The receiver's lines keep their order within each aggregate, so the comparison also finds reordered events.
differences() {
    diff <(sql --field-separator ' ' --command 'SELECT key, id FROM orders ORDER BY key COLLATE "C", number') \
        <(cut -d ' ' -f 2- record | LC_ALL=C sort --stable --key 1,1)
}

compare() {
    if ! differences; then
        echo "FAILED: the orders (<) differ from the receiver's record (>)." >&2
        exit 1
    fi
}

# Waits up to two minutes for the receiver to catch up.
await_delivery() {
    local deadline=$((SECONDS + 120)) orders
    orders=$(committed)
    while (($(received) < orders && SECONDS < deadline)); do sleep 0.2; done

    report
    compare
}

echo "== Create the outbox, and subscribe a webhook receiver to its Kafka topic"
WEBHOOK_SECRET=$(head -c 32 /dev/urandom | base64)
export WEBHOOK_SECRET COUNTERSIGN_PROFILE=$work/countersign.toml
cp -r "$root/examples/orders/messaging" .
sed "s/localhost:9092/$KAFKA/" "$root/examples/orders/countersign.toml" - > countersign.toml << END

[subscriptions.billing]
destination = "shop-events"
contracts = ["shop.order.placed"]
url = "http://127.0.0.1:$RECEIVER_PORT/events"
secret = "secret://env/WEBHOOK_SECRET"

[operators]
listen = "127.0.0.1:$CONSOLE_PORT"
END
countersign prepare > prepare.log 2>&1
sql --file "$root/xtask/deploy/orders.sql"
touch record
start_receiver
start_relay

echo "== Commit 100 orders, each with its event, and roll back one more"
sql --command BEGIN --command "SELECT place_order('rolled-back')" --command ROLLBACK > /dev/null
place_orders 100
await_delivery

echo "== Kill the relay with SIGKILL while 200 more orders are being committed"
place_orders 200 &
load=$!
sleep 2
kill -KILL "$relay"
wait "$relay" 2> /dev/null || true
wait "$load"
report

echo "== Start a new relay, which takes over when the old one's leases have expired"
start_relay
await_delivery

echo "== Stop the receiver, and commit 100 more orders"
kill "$receiver"
wait "$receiver" || true
place_orders 100
report

echo "== Start the receiver again, and let the relay retry"
start_receiver
await_delivery

echo "== Compare the table of orders with the receiver's own record"
compare
echo "   All $(received) orders were applied once, and in order for each aggregate."
echo "   Duplicates that the receiver ignored: $(grep -c duplicate receiver.log || true)."
[ "$keep" = --keep ] || exit 0

echo "== Append an invalid event, which fails and waits for an operator"
sql --command "SELECT countersign.append('shop.order.placed', 'invalid-order', '{\"total\": \"free\"}')" > /dev/null

echo "== Commit an order every second. Open the console, and press Enter here to stop."
grep -o 'http://\S*/console/sign-in?token=\S*' relay.log | tail -n 1
# `read` returns more than 128 only when it times out.
until read -r -t 1 || (($? <= 128)); do place_orders 1; done
