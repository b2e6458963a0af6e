#!/usr/bin/env bash
# What the programs beside this file share; sourced by them. Needs bash, Maven and util-linux, and for PostgreSQL
# what `postgres_home` says.

services=$(dirname "$(realpath "${BASH_SOURCE[0]}")")

# Tests trade durability and peak speed for quick starts. `cargo xtask bench` turns that off.
is_benchmark() { [ -n "${COUNTERSIGN_BENCHMARK:-}" ]; }

# Prints the folder with exactly the files that downloads.sha256 pins for $1, which it downloads once.
fetch() {
    local folder lock
    folder=$(realpath -m "$services/../../target/services/downloads/$1")
    mkdir -p "$folder"
    exec {lock}> "$folder.lock"
    flock "$lock"
    # Hashing the jars on every start of a server is slow, so a check holds until the pins or the folder change.
    if [[ $folder.checked -nt $services/downloads.sha256 && $folder.checked -nt $folder ]]; then
        :
    elif as_pinned "$1" "$folder" > /dev/null; then
        touch "$folder.checked"
    else
        echo "download $1" >&2
        rm -rf "$folder" "$folder.jsa"
        mkdir "$folder"
        (cd "$folder" && "download_$1") >&2
        if ! as_pinned "$1" "$folder" >&2; then
            echo "$folder is not what xtask/services/downloads.sha256 pins" >&2
            return 1
        fi
    fi
    exec {lock}>&-
    echo "$folder"
}

# Prints the install folder of the PostgreSQL major version in COUNTERSIGN_TEST_POSTGRES_VERSION (default 16): the
# system package if it is installed, otherwise conda-forge's build, which micromamba installs on first use.
postgres_home() {
    local major=${COUNTERSIGN_TEST_POSTGRES_VERSION:-16} release folder lock
    case $major in
        15) release=15.18 ;; # Unsupported; a test checks that it is rejected.
        16) release=16.14 ;;
        17) release=17.10 ;;
        18) release=18.6 ;;
        19 | citus) ;; # Only a local installation.
        *)
            echo "COUNTERSIGN_TEST_POSTGRES_VERSION is '$major'; use 15, 16, 17, 18, 19 or citus" >&2
            return 1
            ;;
    esac
    folder=/usr/lib/postgresql/$major
    if [ "$major" = 19 ]; then
        folder=${COUNTERSIGN_TEST_POSTGRES_19:-$folder}
        if [[ $("$folder/bin/postgres" --version 2> /dev/null) != *") 19"* ]]; then
            echo "$folder has no PostgreSQL 19; install postgresql-19, or set COUNTERSIGN_TEST_POSTGRES_19 to its prefix" >&2
            return 1
        fi
    elif [ "$major" = citus ]; then
        folder=${COUNTERSIGN_TEST_CITUS:-/usr/lib/postgresql/16}
        if [ ! -e "$("$folder/bin/pg_config" --sharedir)/extension/citus.control" ]; then
            echo "$folder has no Citus; set COUNTERSIGN_TEST_CITUS to the prefix of a PostgreSQL that has it" >&2
            return 1
        fi
    elif [ ! -x "$folder/bin/initdb" ]; then
        # Root hands the server to another user, who must be able to read it; it cannot be moved later.
        folder=/var/tmp/countersign-postgres-$release-$(id -u)
        exec {lock}> "$folder.lock"
        flock "$lock"
        if [ ! -e "$folder/complete" ]; then
            if ! command -v micromamba > /dev/null; then
                echo "PostgreSQL $major is missing; install the package postgresql-$major, or micromamba" >&2
                return 1
            fi
            echo "download PostgreSQL $release" >&2
            rm -rf "$folder"
            (umask 022 && micromamba create --quiet --yes --prefix "$folder" --override-channels \
                --channel conda-forge "postgresql=$release" && touch "$folder/complete") >&2 || return 1
        fi
        exec {lock}>&-
    fi
    echo "$folder"
}

# Prints the folder with the jars of the Kafka version in COUNTERSIGN_TEST_KAFKA_VERSION (default 4).
kafka_home() {
    case ${COUNTERSIGN_TEST_KAFKA_VERSION:-4} in
        3.9) fetch kafka_3_9 ;;
        4) fetch kafka ;;
        4.4) fetch kafka_4_4 ;;
        *)
            echo "COUNTERSIGN_TEST_KAFKA_VERSION is '$COUNTERSIGN_TEST_KAFKA_VERSION'; use 3.9, 4 or 4.4" >&2
            return 1
            ;;
    esac
}

as_pinned() {
    # The pins are in byte order, and a glob is sorted by locale.
    (cd "$2" && sha256sum -- * 2>&1) | LC_ALL=C sort -k2 | diff - <(sed -n "s|  $1/|  |p" "$services/downloads.sha256")
}

download_kafka() {
    jars org.apache.kafka:kafka_2.13:4.3.1 org.apache.kafka:kafka-tools:4.3.1 \
        org.apache.logging.log4j:log4j-slf4j-impl:2.25.4
}

download_kafka_4_4() {
    jars org.apache.kafka:kafka_2.13:4.4.0 org.apache.kafka:kafka-tools:4.4.0 \
        org.apache.logging.log4j:log4j-slf4j-impl:2.25.4
}

download_kafka_3_9() {
    jars org.apache.kafka:kafka_2.13:3.9.1 org.apache.kafka:kafka-tools:3.9.1 \
        org.apache.logging.log4j:log4j-slf4j-impl:2.25.4
    # Log through Log4j 2, so that both versions share one logging configuration.
    rm -f slf4j-reload4j-* logback-*
}

download_debezium() {
    jars io.debezium:debezium-connector-postgres:3.6.1.Final
    # The Connect worker has its own of these.
    rm connect-api-* kafka-clients-* slf4j-api-*
}

download_registry() {
    mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy -DoutputDirectory=. \
        -Dartifact=io.apicurio:apicurio-registry-app:2.3.1.Final:tar.gz:all
}

download_avro() {
    jars org.apache.avro:avro:1.12.2 org.slf4j:slf4j-nop:2.0.17
}

# Copies what Maven resolves group:artifact:version… to.
jars() {
    local group artifact version
    {
        echo '<project xmlns="http://maven.apache.org/POM/4.0.0"><modelVersion>4.0.0</modelVersion>'
        echo '<groupId>local</groupId><artifactId>jars</artifactId><version>1</version><dependencies>'
        while IFS=: read -r group artifact version; do
            echo "<dependency><groupId>$group</groupId><artifactId>$artifact</artifactId>"
            echo "<version>$version</version></dependency>"
        done < <(printf '%s\n' "$@")
        echo '</dependencies></project>'
    } > pom.xml
    mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies \
        -DoutputDirectory=. -DincludeScope=runtime
    rm pom.xml
}

# announce SIGNAL URL COMMAND…: writes URL to FOLDER/url once COMMAND succeeds, and sends SIGNAL to this program when
# its standard input ends: so it never outlives whoever started it, however that came to its end.
announce() {
    local signal=$1 url=$2
    shift 2
    rm -f "$folder/url"
    exec 3<&0 < /dev/null
    (
        cat <&3 > /dev/null
        if still_runs; then
            kill "-$signal" $$
            kill -CONT $$ # a test may have stopped it
        fi
    ) &
    exec 3<&-
    (
        until "$@"; do
            still_runs || exit 0
            sleep 0.2
        done
        echo "$url" > "$folder/url.partial"
        mv "$folder/url.partial" "$folder/url"
    ) &
}

# Whether the program that this shell became still runs: a subshell whose parent ended has another.
still_runs() {
    local parent
    read -r _ _ _ parent _ < "/proc/$BASHPID/stat"
    [ "$parent" = $$ ]
}
