# A trial on a local cluster, with one broker, one database user and no TLS.
image: countersign:local
environment: development
replicas: 1
migration: {secret: countersign}
profile: |
  [kafka]
  brokers = ["kafka:9092"]

  [destinations.shop-events]
  topic = "shop.events"
