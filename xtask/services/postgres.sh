#!/usr/bin/env bash
# Runs PostgreSQL in the foreground: postgres.sh FOLDER PORT [-c SETTING=VALUE]…
# COUNTERSIGN_TEST_POSTGRES_VERSION selects 15, 16 (default), 17, 18, 19 or citus.
#
# FOLDER/url appears when it takes connections. It ends with its standard input, or by a signal to this very
# process. Started again on the same folder (remove the old url first), it has its data. PostgreSQL refuses root:
# root hands it and FOLDER to another user, so every folder above FOLDER must be open to all, as /var/tmp is.
#
# If FOLDER/clock exists, the server's clock is offset by the seconds in that file, such as +600, and follows changes.
set -euo pipefail
source "$(dirname "$0")/fetch.sh"
folder=$(realpath "$1") port=$2
shift 2

bin=$(postgres_home)/bin
if [ ! -e "$folder/password" ]; then
    (umask 077 && head -c 24 /dev/urandom | od -An -tx1 | tr -d ' \n' > "$folder/password")
fi
password=$(< "$folder/password")
as=()
if [ "$(id -u)" = 0 ]; then
    user=nobody
    id postgres > /dev/null 2>&1 && user=postgres
    chmod a+rx "$folder"
    chown "$user" "$folder" "$folder/password"
    as=(setpriv "--reuid=$user" "--regid=$(id -g "$user")" --clear-groups --)
fi
data=$folder/data
export LC_ALL=C TZ=UTC
cd "$folder"
if [ ! -e "$data/PG_VERSION" ]; then
    # By default, a client hashes its password 4,096 times for each connection. Go's lib/pq refuses fewer than 1,000,
    # and PostgreSQL 15 lacks this setting.
    settings=(-c scram_iterations=1000)
    if is_benchmark || [ "${COUNTERSIGN_TEST_POSTGRES_VERSION:-}" = 15 ]; then
        settings=()
    fi
    "${as[@]}" "$bin/initdb" -D "$data" -U postgres -A scram-sha-256 --pwfile="$folder/password" \
        -E UTF8 --locale=C --no-instructions --no-sync "${settings[@]}"
fi

# The first line of postmaster.pid is the process, the eighth its state.
ready() {
    [ "$(sed -n '1p;8p' "$data/postmaster.pid" 2> /dev/null | tr -d ' \n')" = "$$""ready" ]
}
# Preflight rejects `fsync = off`, so eatmydata skips the syncs instead. A killed server still loses nothing, because
# the kernel has its writes.
if ! is_benchmark && command -v eatmydata > /dev/null; then
    as+=(eatmydata)
fi
# The deadline of the tests' own SQL, in every language. The product sets its own timeouts.
is_benchmark || set -- -c statement_timeout=5min "$@"
if [ "${COUNTERSIGN_TEST_POSTGRES_VERSION:-}" = citus ]; then
    # The nodes of a cluster log in to each other as the session's user, so they must share the file FOLDER/password.
    echo "*:*:*:*:$password" | (umask 077 && "${as[@]}" tee pgpass > /dev/null)
    export PGPASSFILE=$folder/pgpass
    set -- -c shared_preload_libraries=citus -c citus.enable_statistics_collection=off -c citus.node_conninfo=sslmode=disable "$@"
fi
if [ -e clock ]; then
    faketime=(/usr/lib/*/faketime/libfaketime.so.1)
    if [ ! -e "${faketime[0]}" ]; then
        echo "libfaketime is missing; xtask/setup.sh installs it" >&2
        exit 1
    fi
    export FAKETIME_TIMESTAMP_FILE=$folder/clock FAKETIME_CACHE_DURATION=1 FAKETIME_DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1
    # Only the server loads the library, because the process that loads it first owns its shared memory.
    # shellcheck disable=SC2016 # The inner shell expands these.
    as+=(bash -c 'LD_PRELOAD="${LD_PRELOAD:-} $0" exec "$@"' "${faketime[0]}")
fi
umask 077
announce INT "postgres://postgres:$password@127.0.0.1:$port/postgres" ready
exec "${as[@]}" "$bin/postgres" -D "$data" -p "$port" -c listen_addresses=127.0.0.1 \
    -c unix_socket_directories= -c wal_level=logical -c max_connections=300 \
    -c max_replication_slots=40 -c max_wal_senders=40 "$@"
