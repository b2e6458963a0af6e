#!/usr/bin/env bash
# The Compose file delivers the shop's orders with the Dockerfile's runtime stage.
set -euo pipefail
source "$(dirname "$0")/../orders.sh"
broker=localhost:9092

compose() { docker compose --file "$root/config/deploy/compose.yaml" "$@"; }

browse() { curl --silent --show-error --location --header 'Accept: text/html' --cookie cookies --cookie-jar cookies "$@"; }

has_ten_records() { (($(records .eventId | wc -l) >= 10)); }

every_order_arrived() {
    diff <(compose exec -T postgres psql -h /tmp -U postgres -Atc 'SELECT id FROM orders' | sort) <(records .payload.id | sort -u)
}

step "build the images"
"$deploy/images.sh" countersign postgres kafka

step "the relay becomes healthy"
trap 'compose logs | sed "/[Tt]oken\|TOKEN/d" > "$logs/compose.log"' EXIT
compose up --no-build --detach relay shop
relay=$(compose ps --quiet relay)
eventually prints '^healthy$' docker inspect --format '{{.State.Health.Status}}' "$relay"

step "the shop's orders arrive"
start_consumer
eventually has_ten_records
compose kill shop
eventually every_order_arrived

step "/ leads a browser to the console, and the printed link signs in"
prints 'action="/console/sign-in"' browse http://localhost:8085/
link=$(compose logs relay | grep -o 'http://localhost:8085/console/sign-in?token=\S*')
prints 'Sign out' browse --fail "$link"

step "the relay stops cleanly"
compose stop relay
prints '^0$' docker inspect --format '{{.State.ExitCode}}' "$relay"
