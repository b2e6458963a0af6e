# A local demo stack: docker compose -f config/deploy/compose.yaml up --build
# The `shop` service appends one order per second. Ports, on loopback: Prometheus 9090, Grafana 3000, Kafka 9092, console 8085.
# `docker compose -p countersign logs relay` prints the console's sign-in link.
name: countersign

x-countersign: &countersign
  image: countersign
  pull_policy: never
  environment: {DATABASE_URL: "postgres://postgres:try-it@postgres/postgres"}
  volumes:
    - ./compose/countersign.toml:/etc/countersign/countersign.toml:ro
    - ../../examples/orders/messaging/contracts:/etc/countersign/contracts:ro

services:
  postgres:
    image: postgres:16
    command: [postgres, -c, wal_level=logical, -c, max_slot_wal_keep_size=8GB]
    environment: {POSTGRES_PASSWORD: try-it}
    # The temporary server that initializes the data directory does not listen on TCP.
    healthcheck: {test: [CMD, pg_isready, -h, 127.0.0.1, -U, postgres], interval: 2s, retries: 30}

  kafka:
    image: apache/kafka:4.3.1
    ports: ["127.0.0.1:9092:9092"]
    environment:
      KAFKA_NODE_ID: 1
      KAFKA_PROCESS_ROLES: broker,controller
      KAFKA_CONTROLLER_QUORUM_VOTERS: 1@kafka:9093
      KAFKA_CONTROLLER_LISTENER_NAMES: CONTROLLER
      KAFKA_LISTENERS: INSIDE://:19092,OUTSIDE://:9092,CONTROLLER://:9093
      KAFKA_ADVERTISED_LISTENERS: INSIDE://kafka:19092,OUTSIDE://localhost:9092
      KAFKA_INTER_BROKER_LISTENER_NAME: INSIDE
      KAFKA_LISTENER_SECURITY_PROTOCOL_MAP: INSIDE:PLAINTEXT,OUTSIDE:PLAINTEXT,CONTROLLER:PLAINTEXT
      KAFKA_OFFSETS_TOPIC_REPLICATION_FACTOR: 1
    healthcheck:
      test: [CMD, /opt/kafka/bin/kafka-broker-api-versions.sh, --bootstrap-server, "kafka:19092"]
      interval: 5s
      timeout: 10s
      retries: 30

  topic:
    image: apache/kafka:4.3.1
    command:
      - /opt/kafka/bin/kafka-topics.sh
      - --bootstrap-server=kafka:19092
      - --create
      - --if-not-exists
      - --topic=shop.events
      - --partitions=12
    depends_on: {kafka: {condition: service_healthy}}

  # Started only with `--profile cdc`; see docs/guides/cdc.md.
  connect:
    profiles: [cdc]
    image: quay.io/debezium/connect:3.6.1.Final
    environment:
      BOOTSTRAP_SERVERS: kafka:19092
      GROUP_ID: connect
      CONFIG_STORAGE_TOPIC: connect-configs
      OFFSET_STORAGE_TOPIC: connect-offsets
      STATUS_STORAGE_TOPIC: connect-status
      OFFSET_FLUSH_INTERVAL_MS: 1000
    depends_on: {cdc-topics: {condition: service_completed_successfully}}

  cdc-topics:
    profiles: [cdc]
    image: apache/kafka:4.3.1
    command:
      - bash
      - -ec
      - |
        for topic in countersign.heartbeat countersign.shadow; do
          /opt/kafka/bin/kafka-topics.sh --bootstrap-server=kafka:19092 --create --if-not-exists --topic="$$topic"
        done
    depends_on: {kafka: {condition: service_healthy}}

  # Only this service builds the image. Concurrent builds of one tag fail with "image already exists".
  migrate:
    <<: *countersign
    build: {context: ../.., dockerfile: config/deploy/Dockerfile}
    pull_policy: build
    command: [migrate]
    depends_on: {postgres: {condition: service_healthy}}

  publish:
    <<: *countersign
    command: [contracts, publish]
    depends_on:
      migrate: {condition: service_completed_successfully}
      topic: {condition: service_completed_successfully}

  relay:
    <<: *countersign
    command: [serve]
    ports: ["127.0.0.1:8085:8085"]
    restart: unless-stopped
    depends_on: {publish: {condition: service_completed_successfully}}

  shop:
    image: postgres:16
    environment: {PGHOST: postgres, PGUSER: postgres, PGPASSWORD: try-it, PGOPTIONS: -c client_min_messages=warning}
    volumes: ["./compose/order.sql:/order.sql:ro"]
    command: [bash, -c, "while psql -qAt -f /order.sql; do sleep 1; done"]
    restart: unless-stopped
    depends_on: {publish: {condition: service_completed_successfully}}

  prometheus:
    image: prom/prometheus:v3.5.0
    ports: ["127.0.0.1:9090:9090"]
    volumes: ["./prometheus:/etc/prometheus:ro"]

  grafana:
    image: grafana/grafana:12.1.0
    ports: ["127.0.0.1:3000:3000"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /dashboards/countersign.json
    volumes:
      - ./grafana/datasource.yaml:/etc/grafana/provisioning/datasources/prometheus.yaml:ro
      - ./grafana/dashboards.yaml:/etc/grafana/provisioning/dashboards/countersign.yaml:ro
      - ./grafana/countersign.json:/dashboards/countersign.json:ro
