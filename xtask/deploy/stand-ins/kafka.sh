#!/usr/bin/env bash
# The programs of the stand-in for apache/kafka. The name under which this file is installed selects one.
set -euo pipefail
cd /opt/kafka
java=(java @short-lived.jvm -cp 'libs/*')

case ${0##*/} in
    kafka-topics.sh) exec "${java[@]}" org.apache.kafka.tools.TopicCommand "$@" ;;
    kafka-broker-api-versions.sh) exec "${java[@]}" org.apache.kafka.tools.BrokerApiVersionsCommand "$@" ;;
    run)
        # Apache's image uses the same class to turn the KAFKA_* variables into settings.
        CLUSTER_ID=MkU3OEVBNTcwNTJENDM2Qg "${java[@]}" kafka.docker.KafkaDockerWrapper setup \
            --default-configs-dir defaults --mounted-configs-dir mounted --final-configs-dir config
        exec "${java[@]}" kafka.Kafka config/server.properties
        ;;
esac
