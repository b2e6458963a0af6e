#!/usr/bin/env bash
# The entrypoint of the stand-in for postgres:16. Of that image's variables, it reads only POSTGRES_PASSWORD.
set -euo pipefail
export PGDATA=/tmp/data

if [[ $1 == postgres && ! -e $PGDATA ]]; then
    initdb --encoding UTF8 --no-sync --auth trust --pwfile <(echo "$POSTGRES_PASSWORD")
    echo "listen_addresses = '*'" >> $PGDATA/postgresql.conf
    echo "unix_socket_directories = '/tmp'" >> $PGDATA/postgresql.conf
    echo 'host all all all scram-sha-256' >> $PGDATA/pg_hba.conf
fi
exec "$@"
