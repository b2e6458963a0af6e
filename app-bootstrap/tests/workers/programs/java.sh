#!/bin/sh
# The worker of the Java library. ../README.md describes the commands.
set -eu
root=$(realpath "$(dirname "$0")/../../../..")
client=$root/shared-contract/clients/java
# The client's test.sh builds in its own folder, and may run at the same time.
built=$root/target/workers/java

case $1 in
build)
    mkdir -p "$built"
    cd "$client"
    if ! cmp -s pom.xml "$built/pom.xml"; then
        mvn --batch-mode --quiet org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath -Dmdep.outputFile="$built/classpath"
        cp pom.xml "$built/pom.xml"
    fi

    set -- src/main/java/countersign/*.java src/test/java/countersign/TableWorker.java src/test/java/countersign/EndedSpans.java
    sources=$(cat pom.xml "$@" | cksum)
    [ "$sources" = "$(cat "$built/sources" 2>/dev/null)" ] && exit
    rm -rf "$built/classes" "$built/sources"
    javac -J-XX:TieredStopAtLevel=1 -J-XX:+UseSerialGC -proc:none -nowarn -cp "$(cat "$built/classpath")" -d "$built/classes" "$@"
    echo "$sources" > "$built/sources"
    ;;
kinds) printf '%s\n' jdbc spring-jdbc spring-jpa agroal ;;
run)
    exec java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData -cp "$built/classes:$(cat "$built/classpath")" \
        countersign.TableWorker "$2"
    ;;
esac
