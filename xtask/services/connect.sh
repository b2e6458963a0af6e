#!/usr/bin/env bash
# Runs Kafka Connect with Debezium in the foreground: connect.sh FOLDER PORT BOOTSTRAP
#
# FOLDER/url appears when its REST interface answers. It is killed when its standard input ends.
set -euo pipefail
source "$(dirname "$0")/fetch.sh"
folder=$(realpath "$1") port=$2 bootstrap=$3
jars=$(fetch kafka)
plugin=$(fetch debezium)
cd "$folder"

# Connect looks for plug-ins one folder below its path.
mkdir -p plugins
ln -sfn "$plugin" plugins/debezium
cat > connect.properties << END
bootstrap.servers=$bootstrap
group.id=connect-$port
listeners=http://127.0.0.1:$port
plugin.path=$folder/plugins
# Scanning every class for plug-ins takes more CPU than the rest of the start.
plugin.discovery=service_load
key.converter=org.apache.kafka.connect.storage.StringConverter
value.converter=org.apache.kafka.connect.json.JsonConverter
# Lets a connector name its secrets as \${file:PATH:KEY}.
config.providers=file
config.providers.file.class=org.apache.kafka.common.config.provider.FileConfigProvider
# A restarted worker takes its connectors back at once.
scheduled.rebalance.max.delay.ms=0
config.storage.topic=connect-$port-configs
config.storage.replication.factor=1
# The default of 60 s would dominate every wait for a committed offset.
offset.flush.interval.ms=500
offset.storage.topic=connect-$port-offsets
offset.storage.replication.factor=1
offset.storage.partitions=1
status.storage.topic=connect-$port-status
status.storage.replication.factor=1
status.storage.partitions=1
END

# It lists its connectors once it has joined its group.
ready() {
    {
        printf 'GET /connectors HTTP/1.0\r\nHost: localhost\r\n\r\n' >&4
        read -r answer <&4
    } 2> /dev/null 4<> "/dev/tcp/127.0.0.1/$port" && [[ $answer == *" 200 "* ]]
}
announce KILL "127.0.0.1:$port" ready
options=("@$services/short-lived.jvm" "-XX:SharedArchiveFile=$jars.jsa")
! is_benchmark || options=(-Xmx700m -XX:+UseG1GC)
exec java "${options[@]}" "-Dlog4j2.configurationFile=file:$services/log4j2.properties" \
    -cp "$jars/*" org.apache.kafka.connect.cli.ConnectDistributed connect.properties
