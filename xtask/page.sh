# Precedes the shell blocks of a guide, and defines what its reader is assumed to have.
# shellcheck shell=bash
export KAFKA=$COUNTERSIGN_TEST_KAFKA_BOOTSTRAP

kafka-topics.sh() { java -cp "$COUNTERSIGN_TEST_KAFKA_CLASSPATH" org.apache.kafka.tools.TopicCommand "$@"; }
kafka-get-offsets.sh() { java -cp "$COUNTERSIGN_TEST_KAFKA_CLASSPATH" org.apache.kafka.tools.GetOffsetShell "$@"; }

# eventually CONDITION: waits as the reader does, and fails after two minutes.
eventually() {
    local deadline=$((SECONDS + 120))
    until eval "$1"; do
        if ((SECONDS > deadline)); then
            echo "timed out: $1" >&2
            return 1
        fi
        sleep 1
    done
}

# The reader has a server without the other tests' users, whom a production profile would keep out of its database.
# It ends with this shell.
page_server=$(mktemp -d -p /var/tmp countersign-page.XXXXXX)
page_port=$(python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])')
# A guide's `wait` would wait for a process substitution too, so the server is no child of this shell.
mkfifo postgres.stdin
({ "$COUNTERSIGN_SOURCE/xtask/services/postgres.sh" "$page_server" "$page_port" < postgres.stdin > postgres.log 2>&1 || true; rm -rf "$page_server"; } &)
exec 9> postgres.stdin
eventually "[ -s $page_server/url ]"
DATABASE_URL=$(< "$page_server/url")
export DATABASE_URL POSTGRES=${DATABASE_URL%/*}
