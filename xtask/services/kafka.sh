#!/usr/bin/env bash
# Runs a Kafka broker in the foreground: kafka.sh FOLDER PORT [TOPIC [NODE CONTROLLER [CLUSTER_ID]]]
# COUNTERSIGN_TEST_KAFKA_VERSION selects 3.9, 4 (the default, which is 4.3) or 4.4.
#
# With NODE, a number from 2 on, it joins the first one, whose port is CONTROLLER less one.
#
# It takes PORT and the one after it, and creates TOPIC unless that is empty. An existing FOLDER/server.properties
# replaces the settings below, and FOLDER/scram-users lists credentials to create. FOLDER/url appears when it answers.
# It is killed when its standard input ends. Started again on the same folder, it has its records.
set -euo pipefail
source "$(dirname "$0")/fetch.sh"
folder=$(realpath "$1") port=$2 topic=${3:-} node=${4:-1} controller=${5:-$(($2 + 1))}
roles=broker listeners=PLAINTEXT://127.0.0.1:$port
if [ "$node" = 1 ]; then
    roles+=,controller listeners+=,CONTROLLER://127.0.0.1:$controller
fi
jars=$(kafka_home)
cd "$folder"

[ -e server.properties ] || cat > server.properties << END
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

options=("@$services/short-lived.jvm" "-XX:SharedArchiveFile=$jars.jsa")
tool() {
    java "${options[@]}" -cp "$jars/*" "$@"
}
if [ ! -e data/meta.properties ]; then
    users=()
    [ ! -e scram-users ] || mapfile -t users < scram-users
    tool kafka.tools.StorageTool format -t "${6:-MkU3OEVBNTcwNTJENDM2Qg}" -c server.properties \
        "${users[@]/#/--add-scram=}"
fi
# Records carry the time of their event, which may be long ago.
ready() {
    (: > "/dev/tcp/127.0.0.1/$port") 2> /dev/null || return 1
    [ -n "$topic" ] || return 0
    tool org.apache.kafka.tools.TopicCommand --bootstrap-server "127.0.0.1:$port" --create \
        --if-not-exists --topic "$topic" --partitions 3 --config retention.ms=-1 || return 1
    # The first broker lists its classes, and later JVMs map an archive of them instead of loading each from its jar.
    if [ -e classes ] && java "@$services/short-lived.jvm" -Xshare:dump -XX:SharedClassListFile=classes \
        "-XX:SharedArchiveFile=$jars.jsa.$$" -cp "$jars/*"; then
        mv -f "$jars.jsa.$$" "$jars.jsa"
    fi
}
announce KILL "127.0.0.1:$port" ready
if is_benchmark; then
    # Kafka's own heap size and collector. With a serial one, pauses of half a second show in the latencies.
    options=(-Xmx1g -Xms1g -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35)
elif [[ -n $topic && ! -e $jars.jsa ]]; then
    options=("@$services/short-lived.jvm" -XX:DumpLoadedClassList=classes)
fi
exec java "${options[@]}" "-Dlog4j2.configurationFile=file:$services/log4j2.properties" \
    -cp "$jars/*" kafka.Kafka server.properties
