# PostgreSQL and three Kafka brokers, with TLS and SCRAM. The credentials are written to the current
# folder, under the file names of the deployment guide.
# shellcheck shell=bash
source "$(dirname "${BASH_SOURCE[0]}")/orders.sh"

start_servers() {
    step "start PostgreSQL and Kafka"
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test-ca -keyout ca.key -out ca.pem 2> /dev/null
    printf shop-relay > kafka.user
    openssl rand -hex 16 | tr -d '\n' > kafka.password

    for node in 1 2 3; do
        start_broker $node
    done
    start_postgres

    eventually kafka_tool org.apache.kafka.tools.TopicCommand --create --if-not-exists --topic shop.events --partitions 6 \
        --replication-factor 3 --config min.insync.replicas=2
    start_consumer

    mkdir messaging
    cp -r "$root/examples/orders/messaging/contracts" messaging
}

# issue_certificate PATH NAMES: writes PATH.crt and PATH.key.
issue_certificate() {
    openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=server -CA ca.pem -CAkey ca.key -keyout "$1.key" -out "$1.crt" \
        -addext "subjectAltName=$2" -addext basicConstraints=CA:FALSE 2> /dev/null
}

# Port 9093 has TLS and SCRAM, and port 9092 has neither.
start_broker() {
    local node=$1
    local folder=$work/kafka-$node
    local roles=broker
    local listeners=SASL_SSL://kafka-$node:9093,PLAINTEXT://kafka-$node:9092,LOCAL://127.0.0.1:1909$node
    if [ "$node" = 1 ]; then
        roles+=,controller
        listeners+=,CONTROLLER://127.0.0.1:19090
    fi

    mkdir "$folder"
    issue_certificate "$folder/server" "DNS:kafka-$node,DNS:events-kafka-bootstrap"
    cat "$folder"/server.{key,crt} > "$folder/keystore.pem"
    echo "SCRAM-SHA-512=[name=$(< kafka.user),password=$(< kafka.password)]" > "$folder/scram-users"
    cat > "$folder/server.properties" << END
node.id=$node
process.roles=$roles
listeners=$listeners
listener.security.protocol.map=SASL_SSL:SASL_SSL,PLAINTEXT:PLAINTEXT,LOCAL:PLAINTEXT,CONTROLLER:PLAINTEXT
inter.broker.listener.name=LOCAL
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:19090
sasl.enabled.mechanisms=SCRAM-SHA-512
listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;
ssl.keystore.type=PEM
ssl.keystore.location=$folder/keystore.pem
log.dirs=$folder/data
auto.create.topics.enable=false
offsets.topic.num.partitions=4
group.initial.rebalance.delay.ms=0
END

    # A server ends with its standard input.
    sleep infinity | "$services/kafka.sh" "$folder" "1909$node" > "$logs/kafka-$node.log" 2>&1 &
}

start_postgres() {
    local folder=$work/postgres
    mkdir "$folder"
    issue_certificate "$folder/server" DNS:postgres,DNS:shop-db-rw.default
    chown "$(id -u postgres 2> /dev/null || id -u nobody)" "$folder/server.key"
    echo 'hostssl all all all scram-sha-256' > "$folder/hba.conf"

    sleep infinity | "$services/postgres.sh" "$folder" 5432 -c 'listen_addresses=*' -c "hba_file=$folder/hba.conf" \
        -c ssl=on -c "ssl_cert_file=$folder/server.crt" -c "ssl_key_file=$folder/server.key" > "$logs/postgres.log" 2>&1 &
    eventually test -e "$folder/url"

    PGPASSWORD=$(< "$folder/password")
    export PGHOST=postgres PGPORT=5432 PGUSER=postgres PGPASSWORD PGDATABASE=shop
    sql --dbname postgres <<< 'CREATE USER owner; CREATE DATABASE shop OWNER owner'
    create_orders
}

# create_users CA_PATH: writes the guide's three URL files, for a process that has ca.pem at that path.
create_users() {
    sql <<< 'ALTER USER owner CREATEROLE; CREATE USER relay; CREATE USER operator'
    new_url owner "postgres/shop?sslrootcert=$1" > owner.url
    new_url relay "postgres/shop?sslrootcert=$1" > postgres.url
    new_url operator "postgres/shop?sslrootcert=$1" > operator.url
}

# new_url USER ADDRESS: changes a user's password, ends its sessions, and prints its new URL.
new_url() {
    local password
    password=$(openssl rand -hex 16)
    sql <<< "ALTER USER $1 PASSWORD '$password'"
    sql <<< "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '$1'" > /dev/null
    printf %s "postgresql://$1:$password@$2"
}
