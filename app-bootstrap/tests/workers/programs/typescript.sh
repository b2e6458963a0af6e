#!/bin/sh
# The worker of the Node.js library. ../README.md describes the commands.
set -eu
root=$(realpath "$(dirname "$0")/../../../..")
client=$root/shared-contract/clients/typescript
# The client's test.sh reinstalls its own folder, and may run at the same time.
copy=$root/target/workers/typescript

case $1 in
build)
    mkdir -p "$copy/test"
    cd "$client"
    sources=$(cat package-lock.json tsconfig.json src/* test/table-worker.ts test/schema.prisma | cksum)
    [ "$sources" = "$(cat "$copy/built" 2>/dev/null)" ] && exit
    rm -rf "$copy/src" "$copy/built"
    cp -R .npmrc package.json package-lock.json tsconfig.json src "$copy"
    cp test/table-worker.ts test/schema.prisma "$copy/test"

    cd "$copy"
    if ! cmp -s package-lock.json node_modules/installed.json; then
        npm ci --ignore-scripts --no-audit --no-fund --prefer-offline --silent
        cp package-lock.json node_modules/installed.json
    fi

    PATH=$copy/node_modules/.bin:$PATH
    PRISMA_SCHEMA_ENGINE_BINARY=/usr/bin/false CHECKPOINT_DISABLE=1 prisma generate --no-hints --schema test/schema.prisma
    tsc --noCheck --declaration false
    echo "$sources" > built
    ;;
kinds) printf '%s\n' pg postgres.js postgres.js-3 prisma drizzle-pg drizzle-postgres.js knex kysely typeorm sequelize mikro-orm ;;
run) exec node "$copy/dist/test/table-worker.js" "$2" ;;
esac
