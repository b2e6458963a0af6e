# Reads the Secrets of the CloudNativePG cluster `shop-db`, the Strimzi cluster `events` and its KafkaUser `shop-relay`,
# which has the type scram-sha-512. They must be in the release's namespace.
image: registry.example.com/countersign:0.1

databaseUrlSecret: shop-db-app
databaseUrlKey: uri
migration: {secret: shop-db-app, urlKey: uri}

secret: shop-relay
profile: |
  [kafka]
  brokers = ["events-kafka-bootstrap:9093"]
  username = "secret://env/KAFKA_USER"
  password = "secret://file/run/secrets/countersign/password"
  ca = "secret://file/run/secrets/cas/kafka.crt"

  [destinations.shop-events]
  topic = "shop.events"

extraEnv:
  # Strimzi's Secret has no key for the user's name, and CloudNativePG's URL names no CA.
  - {name: KAFKA_USER, value: shop-relay}
  - {name: PGSSLROOTCERT, value: /run/secrets/cas/postgres.crt}
extraVolumeMounts: [{name: cas, mountPath: /run/secrets/cas}]
extraVolumes:
  - name: cas
    projected:
      sources:
        - secret: {name: events-cluster-ca-cert, items: [{key: ca.crt, path: kafka.crt}]}
        # This Secret also has the CA's private key, which must not be mounted.
        - secret: {name: shop-db-ca, items: [{key: ca.crt, path: postgres.crt}]}
