#!/usr/bin/env bash
# Runs the type generator recipes of docs/guides/contracts.md against the contract from `countersign init`, and checks
# the event that each one stores. Arguments select languages: Python, TypeScript, Java or Go; the default is all four.
set -euo pipefail
shopt -s inherit_errexit
server=${COUNTERSIGN_TEST_POSTGRES_URL:?names a PostgreSQL 16 where databases may be created}
root=$(cd "$(dirname "$0")/../.." && pwd)
work=$(mktemp -d)
clients=$work/source/shared-contract/clients
database=recipes_$$
export DATABASE_URL=${server%/*}/$database
sql() { PGOPTIONS=-cclient_min_messages=warning psql --no-psqlrc --quiet --set ON_ERROR_STOP=1 "$@"; }
drop_database() { sql "$server" --command "DROP DATABASE IF EXISTS $database WITH (FORCE)"; }
trap 'rm -rf "$work"; drop_database' EXIT

# block LANGUAGE: prints the code block in LANGUAGE from the current recipe's section, and fails if there is none.
# The commands are in `bash` blocks, because CI runs all the `sh` blocks of that page as one script.
block() {
    awk -v heading="### $recipe" -v fence="\`\`\`$1" '
        /^```$/ { inside = 0 }
        inside { print; found = 1; next }
        /^##+ / { section = ($0 == heading) }
        section && $0 == fence { inside = 1 }
        END { if (!found) { print "contracts.md has no " fence " block under " heading > "/dev/stderr"; exit 1 } }
    ' "$root/docs/guides/contracts.md"
}

recipe_Python() {
    local code PATH=$PWD/venv/bin:$PATH
    code=$(block python)
    python3 -m venv venv
    venv/bin/pip install --no-compile 'psycopg[binary]' "$clients/python"
    block bash | bash -e
    python - <<PYTHON
import os, psycopg
from countersign import Outbox
outbox = Outbox("messaging/contracts")
connection = psycopg.connect(os.environ["DATABASE_URL"])
$code
connection.commit()
PYTHON
}

recipe_TypeScript() {
    local code
    code=$(block typescript)
    export npm_config_audit=false npm_config_fund=false npm_config_engine_strict=true
    (cd "$work/source" && npm install --ignore-scripts && npm pack --pack-destination "$work")
    echo '{"type": "module"}' > package.json
    npm install "$work"/countersign-*.tgz pg@8 @types/pg@8 @types/node@26 typescript@7
    block bash | bash -e
    cat > main.ts <<TYPESCRIPT
import pg from "pg";
import { Outbox } from "countersign";
const outbox = new Outbox("messaging/contracts");
const client = new pg.Client(process.env.DATABASE_URL);
await client.connect();
await client.query("BEGIN");
$code
await client.query("COMMIT");
await client.end();
TYPESCRIPT
    npx tsc --strict --skipLibCheck --module nodenext --target es2025 --types node main.ts
    node main.js
}

recipe_Java() {
    local code plugin
    code=$(block java)
    plugin=$(block xml)
    # The client and the program are modules of one build, so nothing is installed in the local Maven repository.
    cat > ../pom.xml <<POM
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>shop</groupId><artifactId>recipes</artifactId><version>1</version><packaging>pom</packaging>
  <modules><module>source/shared-contract/clients/java</module><module>Java</module></modules>
</project>
POM
    cat > pom.xml <<POM
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>shop</groupId><artifactId>shop</artifactId><version>1</version>
  <properties>
    <maven.compiler.release>25</maven.compiler.release>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
  </properties>
  <dependencies>
    <dependency><groupId>countersign</groupId><artifactId>countersign</artifactId><version>0.3.0</version></dependency>
  </dependencies>
  <build><plugins>
    $plugin
    <plugin><artifactId>maven-compiler-plugin</artifactId><version>3.16.0</version></plugin>
    <plugin>
      <groupId>org.codehaus.mojo</groupId><artifactId>exec-maven-plugin</artifactId><version>3.8.1</version>
      <configuration><mainClass>shop.Main</mainClass></configuration>
      <executions><execution><phase>compile</phase><goals><goal>java</goal></goals></execution></executions>
    </plugin>
  </plugins></build>
</project>
POM
    mkdir -p src/main/java/shop
    cat > src/main/java/shop/Main.java <<JAVA
package shop;
import java.util.List;
public class Main {
    public static void main(String[] arguments) throws Exception {
        var outbox = new countersign.Outbox(java.nio.file.Path.of("messaging/contracts"));
        var url = java.net.URI.create(System.getenv("DATABASE_URL"));
        var user = url.getUserInfo().split(":", 2);
        var jdbc = "jdbc:postgresql://" + url.getRawAuthority().replaceFirst(".*@", "") + url.getRawPath();
        try (var connection = java.sql.DriverManager.getConnection(jdbc, user[0], user.length > 1 ? user[1] : "")) {
            connection.setAutoCommit(false);
            $code
            connection.commit();
        }
    }
}
JAVA
    mvn --batch-mode --no-transfer-progress --file ../pom.xml compile
}

recipe_Go() {
    local code
    code=$(block go)
    go mod init shop
    go mod edit -require countersign@v0.3.0 -replace "countersign=$clients/go"
    block bash | bash -e
    cat > main.go <<GO
package main
import ("context"; "countersign"; "os"; "github.com/jackc/pgx/v5")
func must[T any](value T, err error) T {
    if err != nil { panic(err) }
    return value
}
func main() {
    ctx := context.Background()
    outbox := must(countersign.Load(os.DirFS("messaging/contracts")))
    tx := must(must(pgx.Connect(ctx, os.Getenv("DATABASE_URL"))).Begin(ctx))
    $code
    if err != nil { panic(err) }
    if err := tx.Commit(ctx); err != nil { panic(err) }
}
GO
    go mod tidy
    go run .
}

# Runs the current recipe in a new project and database.
check() {
    mkdir "$work/$recipe"
    cd "$work/$recipe"
    drop_database
    sql "$server" --command "CREATE DATABASE $database"
    countersign init
    # No broker is used. This keeps a mistake from reaching one on the default port.
    sed -i 's/localhost:9092/127.0.0.1:1/' countersign.toml
    countersign migrate
    countersign contracts publish --offline
    "recipe_$recipe"
    sql "$DATABASE_URL" --no-align --tuples-only > stored <<'SQL'
SELECT contract_id, convert_from(envelope_bytes, 'UTF8')::jsonb -> 'payload' FROM countersign.outbox_event;
SQL
    diff - stored <<< 'shop.order.placed|{"lines": [{"sku": "tea", "quantity": 2}], "total": "19.90", "customer": "Ada"}'
}

# The clients are built from a copy, which keeps build output out of the checkout.
mkdir "$work/source"
git -C "$root" ls-files -z | tar -C "$root" --null --files-from - -c | tar -C "$work/source" -x

[ $# -gt 0 ] || set -- Python TypeScript Java Go
failed=0
for recipe; do
    # A subshell that is the condition of an `if` would ignore `set -e`.
    set +e
    (set -e; check) > "$work/log" 2>&1
    status=$?
    set -e
    if [ "$status" -eq 0 ]; then
        echo "test $recipe recipe ... ok"
    else
        printf '%s\n' "$(cat "$work/log")" >&2 # Maven's output has no final newline.
        echo "test $recipe recipe ... FAILED"
        failed=1
    fi
done
[ "$failed" -eq 0 ]
