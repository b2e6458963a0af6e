# Precedes the shell blocks of a guide, and defines what its reader is assumed to have.
# shellcheck shell=bash
export DATABASE_URL=$COUNTERSIGN_TEST_POSTGRES_URL POSTGRES=${COUNTERSIGN_TEST_POSTGRES_URL%/*}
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
