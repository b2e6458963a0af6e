#!/usr/bin/env bash
# Turns run.sh's namespaces into a host with a Docker engine, and runs a script on it: host.sh SCRIPT
# The host has no route out, so no image can be pulled. It ends with this process.
set -euo pipefail
source "$(dirname "$0")/checks.sh"
[ $$ = 1 ] || fail "host.sh must be the first process of its namespaces"

# Test servers' folders are named and removed by process id, so two PID namespaces must not share /var/tmp.
shopt -s nullglob
mkdir -m 1777 "$work/tmp"
for folder in "$work" /var/tmp/countersign-postgres-*/; do
    mount --mkdir --bind "$folder" "$work/${folder#/var/}"
done
mount --rbind "$work/tmp" /var/tmp
cd "$work"

export PATH=$engines/bin:$engines/debian/bin:$engines/debian/usr/bin:$engines/debian/usr/sbin:$PATH
export DOCKER_HOST=unix:///run/docker.sock DOCKER_CONFIG=$work/docker-client DOCKER_BUILDKIT=1
export KUBECONFIG=$work/kubeconfig KUBECACHEDIR=$work/kubectl-cache HELM_CACHE_HOME=$work/helm-cache
export TMPDIR=/var/tmp no_proxy='*' NO_PROXY='*'
libraries=lib/$(uname -m)-linux-gnu
export LD_LIBRARY_PATH=$engines/debian/$libraries:$engines/debian/usr/$libraries
export XTABLES_LIBDIR=$engines/debian/usr/$libraries/xtables

# The engines write to these folders, and would change the kernel's settings.
mkdir etc etc-work
mount -t overlay -o "lowerdir=/etc,upperdir=$work/etc,workdir=$work/etc-work" overlay /etc
for folder in /run /var/log /var/lib /dev/shm; do
    mount -t tmpfs tmpfs "$folder"
done
for folder in /proc/sys/{fs,kernel,vm}; do
    mount --bind -o ro "$folder" "$folder"
done

# A controller that is mounted again has run.sh's cgroup as its root.
umount --recursive /sys/fs/cgroup
mount -t tmpfs tmpfs /sys/fs/cgroup
while IFS=: read -r _ controller _; do
    [ -n "$controller" ] || continue
    mount --mkdir -t cgroup -o "${controller/name=/none,name=}" cgroup "/sys/fs/cgroup/${controller#name=}"
done < /proc/self/cgroup
mount --make-rshared /

# Containers and pods resolve the servers' names in the examples to addresses of this host.
hostname node
ip link set lo up
for address in 10.99.0.{1,11,12,13}; do
    ip address add "$address/32" dev lo
done
rm -f /etc/hosts /etc/resolv.conf
echo 'nameserver 10.99.0.1' > /etc/resolv.conf
cat > /etc/hosts << END
127.0.0.1 localhost
10.99.0.1 node postgres shop-db-rw.default
10.99.0.11 kafka-1 kafka events-kafka-bootstrap
10.99.0.12 kafka-2
10.99.0.13 kafka-3
END
daemon dnsmasq --no-daemon --conf-file=/dev/null --no-resolv --local=/#/ --bind-interfaces --listen-address 10.99.0.1

cat > containerd.toml << END
version = 2
root = "$work/containerd"

[plugins."io.containerd.internal.v1.opt"]
path = "$work/opt"

[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "docker.io/library/pause:local"
restrict_oom_score_adj = true
cni = {bin_dir = "$engines/debian/usr/lib/cni", conf_dir = "$deploy/cni"}
END
daemon containerd --config containerd.toml
eventually ctr version

rm -rf /etc/docker
mkdir -p "$DOCKER_CONFIG/cli-plugins"
ln -s "$engines/conda/bin/docker-compose" "$DOCKER_CONFIG/cli-plugins"
daemon dockerd --containerd /run/containerd/containerd.sock --data-root "$work/docker"
eventually docker version

mkdir project
cd project
"$1"
step "passed"
