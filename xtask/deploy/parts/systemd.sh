#!/usr/bin/env bash
# The unit and its profile run unchanged under systemd, in a container.
set -euo pipefail
source "$(dirname "$0")/../servers.sh"

inside() { docker exec --workdir /project systemd "$@"; }

countersign() { docker exec --user countersign systemd countersign --profile /etc/countersign/countersign.toml "$@"; }

property() { inside systemctl show countersign --value --property "$1"; }

start_servers
create_users /etc/countersign/ca.pem
cp "$root"/config/deploy/systemd/* .

step "prepare the database"
mount --mkdir --bind . /etc/countersign
prints 'published contract' "$binary" prepare --database secret://file/etc/countersign/owner.url

step "boot systemd"
"$deploy/images.sh" systemd
# Without SYS_ADMIN, systemd skips the unit's mount restrictions. Docker's own system call filter would hide the unit's.
docker run --detach --tty --name systemd --cap-add SYS_ADMIN --cap-add SYS_PTRACE --security-opt seccomp=unconfined \
    --cgroupns private --tmpfs /run --volume "$PWD:/project:ro" --volume "$binary:/usr/local/bin/countersign:ro" systemd:local
trap '{ docker logs systemd && inside journalctl; } > "$logs/systemd.log"' EXIT
eventually inside systemctl is-system-running

step "the commands in the unit's comment start it"
inside sh -ec "$(sed -n 's/^#   //p' countersign.service)"
eventually countersign describe
assert_delivers

step "its restrictions are in force"
pid=$(property MainPID)
for restriction in '^Uid:\s[1-9]' '^Umask:\s0077' '^CapBnd:\s0+$' '^NoNewPrivs:\s1' '^Seccomp:\s2'; do
    prints "$restriction" inside cat "/proc/$pid/status"
done
for restriction in ' / / ro,' 'systemd-private.* /tmp ' ' /dev ro,' 'hidepid=invisible'; do
    prints "$restriction" inside cat "/proc/$pid/mountinfo"
done

step "it reloads a changed password"
new_url relay 'postgres/shop?sslrootcert=/etc/countersign/ca.pem' > postgres.url
inside install -m 640 -g countersign postgres.url /etc/countersign
inside systemctl reload countersign
eventually prints 'secrets reloaded' inside journalctl --unit countersign
assert_delivers
eventually countersign describe
prints "^$pid$" property MainPID

step "it stops cleanly"
inside systemctl stop countersign
prints '^success$' property Result
prints '^0$' property ExecMainStatus
eventually prints 'countersign\[.* stopped$' inside journalctl --unit countersign
