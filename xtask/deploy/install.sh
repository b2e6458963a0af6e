#!/usr/bin/env bash
# Unpacks Docker and Kubernetes into a folder, unless it has them already: install.sh FOLDER
# Installing Debian's packages instead would start a Docker engine on the host.
set -euo pipefail
folder=$1

debian=(
    containerd containernetworking-plugins dnsmasq-base docker.io iproute2 iptables jq runc tini
    libbpf1 libdevmapper1.02.1 libdbus-1-3 libelf1 libip4tc2 libip6tc2 libjansson4 libjq1 libmnl0
    libnetfilter-conntrack3 libnfnetlink0 libnftables1 libnftnl11 libonig5 libxtables12
)
conda=(kubernetes-{server,node,client}"=1.34.3" etcd=3.4.16 docker-compose=5.5.1)

packages="${debian[*]} ${conda[*]}"
if [[ -e $folder/packages && $(< "$folder/packages") == "$packages" ]]; then
    exit 0
fi

echo "downloading Docker and Kubernetes"
rm -rf "$folder"
mkdir -p "$folder/bin"
cd "$folder"

apt-get -qq update
apt-get -qq download "${debian[@]}"
for package in *.deb; do
    dpkg --extract "$package" debian
    rm "$package"
done
for program in iptables{,-save,-restore}; do
    ln -s ../debian/usr/sbin/xtables-legacy-multi "bin/$program"
done

micromamba create --quiet --yes --prefix "$folder/conda" --override-channels --channel conda-forge "${conda[@]}"
ln -s "$folder"/conda/bin/{kube*,etcd} bin

echo "$packages" > packages
