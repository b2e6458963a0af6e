#!/usr/bin/env bash
# Runs a Kafka broker in the foreground: kafka.sh FOLDER PORT TOPIC [NODE CONTROLLER [CLUSTER_ID]]
# COUNTERSIGN_TEST_KAFKA_VERSION selects 3.9 or 4 (default).
#
# With NODE, a number from 2 on, it joins the first one, whose port is CONTROLLER less one.
#
# It takes PORT and the one after it, and makes TOPIC, as the product never makes any. FOLDER/url appears when it
# answers. It ends with its standard input, or by a signal to this very process. Started again on the same folder
# (remove the old url first), it has its records.
set -euo pipefail
source "$(dirname "$0")/fetch.sh"
folder=$(realpath "$1") port=$2 topic=$3 node=${4:-1} controller=${5:-$(($2 + 1))}
roles=broker listeners=PLAINTEXT://127.0.0.1:$port
if [ "$node" = 1 ]; then
    roles+=,controller listeners+=,CONTROLLER://127.0.0.1:$controller
fi
jars=$(kafka_home)
cd "$folder"

cat > server.properties << END
process.roles=$roles
node.id=$node
controller.quorum.voters=1@127.0.0.1:$controller
listeners=$listeners
advertised.listeners=PLAINTEXT://127.0.0.1:$port
controller.listener.names=CONTROLLER
inter.broker.listener.name=PLAINTEXT
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
log.dirs=$folder/data
auto.create.topics.enable=false
offsets.topic.replication.factor=1
offsets.topic.num.partitions=4
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=4
group.initial.rebalance.delay.ms=0
log.cleaner.dedupe.buffer.size=8388608
END

# A tool lives briefly: the simplest compiler starts fastest.
tool() {
    java -Xmx128m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -cp "$jars/*" "$@"
}
if [ ! -e data/meta.properties ]; then
    tool kafka.tools.StorageTool format -t "${6:-MkU3OEVBNTcwNTJENDM2Qg}" -c server.properties
fi
# Records carry the time of their event, which may be long ago.
ready() {
    (: > "/dev/tcp/127.0.0.1/$port") 2> /dev/null || return 1
    [ "$node" != 1 ] \
        || tool org.apache.kafka.tools.TopicCommand --bootstrap-server "127.0.0.1:$port" --create \
            --if-not-exists --topic "$topic" --partitions 3 --config retention.ms=-1
}
announce TERM "127.0.0.1:$port" ready
# Kafka's own heap size and collector. With a serial one, pauses of half a second show in the benchmarks' latencies.
exec java -Xmx1g -Xms1g -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 \
    "-Dlog4j2.configurationFile=file:$services/log4j2.properties" \
    -cp "$jars/*" kafka.Kafka server.properties
