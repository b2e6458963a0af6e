#!/usr/bin/env bash
# Builds images in the private engine: images.sh NAME..., where image_NAME is a function below.
# All but `countersign` are made of this machine's programs, and stand in for public images.
set -euo pipefail
source "$(dirname "$0")/checks.sh"
source "$deploy/../services/fetch.sh"
tree=$work/image
libraries=/lib/$(uname -m)-linux-gnu
unset LD_LIBRARY_PATH
cd /

# Starts a tree with the C and C++ libraries of distroless/cc-debian12, which has no zlib.
begin() {
    mkdir -p "$tree"/{etc,usr/{bin,sbin,lib,lib64,local/bin}}
    install -d -m 1777 "$tree"/{tmp,var/tmp}
    ln -s usr/{bin,sbin,lib,lib64} "$tree"
    printf '%s\n' root:x:0:0::/:/bin/sh nonroot:x:65532:65532::/home/nonroot:/sbin/nologin > "$tree/etc/passwd"
    printf '%s\n' root:x:0: nonroot:x:65532: > "$tree/etc/group"
    add "$libraries"/lib{m.so.6,gcc_s.so.1,stdc++.so.6,dl.so.2,pthread.so.0,rt.so.1,resolv.so.2}
}

# Copies programs with the libraries that they load.
add() {
    { printf '%s\n' "$@" && ldd "$@" | grep -oP '\s\K/\S+'; } | sort -u | xargs cp --dereference --parents -t "$tree"
}

add_shell() { add /usr/bin/{bash,sh,env,sleep,timeout,cat,locale}; }

# finish TAG INSTRUCTION...
finish() {
    local instructions=('ENV PATH=/usr/local/bin:/usr/sbin:/usr/bin' "${@:2}")
    tar -C "$tree" -c . | docker import "${instructions[@]/#/--change=}" - "$1" > /dev/null
    rm -r "$tree"
}

image_countersign() {
    begin
    install -D -m 644 {,"$tree"}/etc/ssl/certs/ca-certificates.crt
    install -d -o 65532 "$tree/home/nonroot"
    finish gcr.io/distroless/cc-debian12:nonroot 'USER 65532' 'WORKDIR /home/nonroot'

    # A release's archive has these two files.
    install -D "$binary" "$work/release/countersign"
    cp "$root/config/deploy/Dockerfile" "$work/release"
    (cd "$work/release" && prints 'naming to' documented docs/guides/deployment.md 'Container image')

    docker run --rm countersign --version ||
        fail "the binary does not run in the image; if it needs libz, build it with LIBZ_SYS_STATIC=1"
}

image_postgres() {
    local home
    home=$(postgres_home)

    begin
    add_shell
    cp -a --parents "$home" "$tree"
    # Unlike conda-forge's package, Debian's has files outside its prefix.
    if [[ $home == /usr/lib/* ]]; then
        add "$home"/bin/{initdb,postgres,psql}
        cp -a --parents /usr/share/{postgresql,zoneinfo} "$tree"
    fi
    ln -s "$home"/bin/* "$tree/usr/local/bin"
    echo postgres:x:999:999::/tmp:/bin/sh >> "$tree/etc/passwd"
    install "$deploy/stand-ins/postgres.sh" "$tree/entrypoint"
    finish postgres:16 'USER 999' 'ENTRYPOINT ["/entrypoint"]' 'CMD ["postgres"]' 'EXPOSE 5432'
}

image_kafka() {
    local java
    java=$(realpath "$(command -v java)")

    begin
    add_shell
    add "$libraries/libz.so.1"
    cp -a --parents "${java%/bin/java}"/{bin,lib,conf} /etc/java-* "$tree"
    ln -s "$java" "$tree/usr/bin/java"

    mkdir -p "$tree"/opt/kafka/{bin,config,defaults,mounted}
    cp -rL "$(kafka_home)" "$tree/opt/kafka/libs"
    cp "$services/short-lived.jvm" "$tree/opt/kafka"
    touch "$tree"/opt/kafka/defaults/{server.properties,log4j2.yaml,tools-log4j2.yaml}
    for program in run kafka-{topics,broker-api-versions}.sh; do
        install "$deploy/stand-ins/kafka.sh" "$tree/opt/kafka/bin/$program"
    done
    finish apache/kafka:4.3.1 'CMD ["/opt/kafka/bin/run"]' 'EXPOSE 9092'
}

image_nginx() {
    begin
    add /usr/sbin/nginx
    finish nginxinc/nginx-unprivileged:1.28-alpine 'USER 101'
}

image_pause() {
    begin
    add /usr/bin/sleep
    finish pause:local 'ENTRYPOINT ["sleep", "infinity"]'
}

# It has no units that configure the kernel or its devices.
image_systemd() {
    begin
    add_shell
    add /lib/systemd/systemd{,-journald} /usr/bin/{systemctl,journalctl,install,kill,mount} /usr/sbin/useradd
    cp --parents -t "$tree" /lib/systemd/system/{{sysinit,basic,multi-user,network-online}.target,systemd-journald.{service,socket}}
    mkdir -p "$tree/etc/systemd/system/sysinit.target.wants"
    ln -s /lib/systemd/system/systemd-journald.service "$tree/etc/systemd/system/sysinit.target.wants"
    install "$deploy/stand-ins/systemd.sh" "$tree/entrypoint"
    finish systemd:local 'ENV container=docker' 'ENTRYPOINT ["/entrypoint"]'
}

for name in "$@"; do
    "image_$name"
done
