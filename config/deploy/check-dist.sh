#!/usr/bin/env bash
# Installs each package of target/dist outside the checkout, with no Rust on the path, and relays an event with it.
# With --git, it also checks `cargo install --git`. `cargo xtask dist` calls this and provides PostgreSQL.
set -euo pipefail
cd "$(dirname "$0")/../.."
root=$PWD dist=$PWD/target/dist
work=$(mktemp -d)
database=dist_$$
server=$COUNTERSIGN_TEST_POSTGRES_URL
export DATABASE_URL=${server%/*}/$database
dev=
sql() { PGOPTIONS=-cclient_min_messages=warning psql --quiet --set ON_ERROR_STOP=1 "$@"; }
stop() {
    [ -z "$dev" ] || { kill "$dev" && wait "$dev"; } || true
    dev=
    sql "$server" --command "DROP DATABASE IF EXISTS $database WITH (FORCE)"
}
trap 'stop; rm -rf "$work"' EXIT
(cd "$dist" && sha256sum --check --quiet SHA256SUMS)

if [ "${1:-}" = --git ]; then
    CARGO_TARGET_DIR=$root/target/install cargo install --quiet --locked --git "file://$root" --root "$work/git" app-bootstrap
fi
without_rust=
while IFS= read -r -d : folder; do
    [ -x "$folder/cargo" ] || [ -x "$folder/rustc" ] || without_rust+=$folder:
done <<< "$PATH:"
PATH=${without_rust%:}

wait_for() {
    for _ in {1..600}; do
        grep -q "$1" dev.log && return
        sleep 0.2
    done
    cat dev.log
    echo "dev did not print '$1'" >&2
    exit 1
}

# first_event BIN APPEND...: runs `init` and `dev` from the folder BIN in the current directory, and appends an event.
first_event() {
    local PATH=$1:$PATH
    sql "$server" --command "CREATE DATABASE $database"
    "$1/countersign" init > /dev/null
    # `dev` uses no broker. This keeps a mistake from reaching one on the default port.
    sed -i 's/localhost:9092/127.0.0.1:1/' countersign.toml
    "$1/countersign" dev --port 0 > dev.log 2>&1 &
    dev=$!
    wait_for /console/sign-in
    "${@:2}" > /dev/null
    wait_for '^shop.order.placed v1 order-1'
    stop
    echo "test first event with ${PWD##*/} ... ok"
}
project() { mkdir -p "$work/$1" && cd "$work/$1"; }
# The last command of a section of the guide.
append_from_guide() {
    sed -n "/^### $1\$/,/^\`\`\`\$/p" "$root/docs/guides/development.md" | sed '1,/countersign dev/d; $d' | bash -e
}
# Messages and runbooks cite these pages.
check_manual() {
    diff --recursive "$root/docs" "$1/docs"
    diff --recursive "$root/runbooks" "$1/runbooks"
}

project archive
tar -xzf "$dist"/countersign-*-linux-*.tar.gz --strip-components 1
check_manual .
first_event "$PWD" sql "$DATABASE_URL" --file append.sql

project deb
apt-get --simulate install "$dist"/*.deb > /dev/null
dpkg-deb --extract "$dist"/*.deb root
check_manual root/usr/share/doc/countersign
first_event "$PWD/root/usr/bin" sql "$DATABASE_URL" --file append.sql

project wheel
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check 'django>=6.1,<7' dj-database-url 'psycopg[binary]' "$dist"/*.whl
venv/bin/django-admin startproject shop .
echo 'import dj_database_url; DATABASES = {"default": dj_database_url.config()}' >> shop/settings.py
first_event "$PWD/venv/bin" append_from_guide Django

project npm
npm init --yes > /dev/null
npm install --silent --no-audit --no-fund pg "$dist"/countersign-cli-*.tgz "$dist"/countersign-[0-9]*.tgz
first_event "$PWD/node_modules/.bin" append_from_guide Node.js

project jar
cp "$dist"/*.pom pom.xml
cp "$dist"/*.jar .
mvn --quiet --batch-mode org.apache.maven.plugins:maven-dependency-plugin:3.11.0:copy-dependencies \
    -DoutputDirectory=. -DincludeScope=runtime
cat > Main.java << 'END'
import java.util.List;
import java.util.Map;

class Main {
    public static void main(String[] arguments) throws Exception {
        var url = java.net.URI.create(System.getenv("DATABASE_URL"));
        String[] login = url.getUserInfo().split(":", 2);
        String jdbc = url.toString().replaceFirst(".*@", "jdbc:postgresql://");
        try (var connection = java.sql.DriverManager.getConnection(jdbc, login[0], login.length > 1 ? login[1] : null)) {
            connection.setAutoCommit(false);
            var outbox = new countersign.Outbox(java.nio.file.Path.of("messaging/contracts"));
            outbox.append(connection, "shop.order.placed", "order-1", Map.of("customer", "Ada", "total", "19.90", "lines", List.of()));
            connection.commit();
        }
    }
}
END
first_event "$work/archive" java -cp './*' Main.java

# Installing the chart needs a cluster, so this checks that the package renders like the tested source.
project chart
chart=$root/config/deploy/helm/countersign
helm template outbox "$dist"/countersign-chart-*.tgz --values "$chart/ci/example-values.yaml" > packaged.yaml
helm template outbox "$chart" --values "$chart/ci/example-values.yaml" | diff - packaged.yaml
echo "test packaged chart renders ... ok"

if [ "${1:-}" = --git ]; then
    project git
    first_event "$PWD/bin" sql "$DATABASE_URL" --file append.sql
fi
