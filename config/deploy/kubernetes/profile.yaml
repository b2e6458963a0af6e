# The profile shared by all relays of one database. docs/guides/kubernetes.md shows how to create its secret files.
apiVersion: v1
kind: ConfigMap
metadata:
  name: countersign
data:
  countersign.toml: |
    environment = "production"
    database = "secret://file/run/secrets/countersign/postgres.url"
    contracts = "/etc/contracts"

    [kafka]
    brokers = ["kafka-1:9093", "kafka-2:9093", "kafka-3:9093"]
    username = "secret://file/run/secrets/countersign/kafka.user"
    password = "secret://file/run/secrets/countersign/kafka.password"
    ca = "secret://file/run/secrets/countersign/ca.pem"

    [destinations.shop-events]
    topic = "shop.events"

    [operators]
    database = "secret://file/run/secrets/countersign/operator.url"

    [metrics]
    listen = "0.0.0.0:9464"
