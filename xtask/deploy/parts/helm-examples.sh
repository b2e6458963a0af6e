#!/usr/bin/env bash
# The chart's other examples deliver events: with operators' Secrets, as a dependency, and on a local cluster.
set -euo pipefail
source "$(dirname "$0")/../servers.sh"
source "$deploy/kubernetes.sh"
chart=config/deploy/helm/countersign

start_servers
start_kubernetes

step "a service's chart installs it with another name, another user id and the operators' Secrets"
# These follow CloudNativePG's pkg/specs/secrets.go, and Strimzi's documentation of a SCRAM user.
new_url owner shop-db-rw.default:5432/shop > uri
kubectl create secret generic shop-db-app --from-file uri --from-literal username=owner
kubectl create secret generic shop-db-ca --from-file ca.crt=ca.pem --from-file ca.key
kubectl create secret generic shop-relay --from-file password=kafka.password
kubectl create secret generic events-cluster-ca-cert --from-file ca.crt=ca.pem
kubectl create configmap countersign-contracts --from-file messaging/contracts

mkdir -p shop/{charts,templates}
cp -rL $chart shop/charts
echo '{apiVersion: v2, name: shop, version: 1.0.0}' > shop/Chart.yaml
kubectl create deployment shop --image pause:local --replicas 0 --dry-run=client --output yaml > shop/templates/shop.yaml
for example in cloudnativepg-strimzi platform; do
    sed -e '1i countersign:' -e 's/^/  /' "$chart/ci/$example-values.yaml" > "$example.yaml"
done

helm install shop ./shop --values cloudnativepg-strimzi.yaml --values platform.yaml --set countersign.fullnameOverride=shop-outbox \
    --set countersign.operatorUrlSecret=shop-db-app,countersign.operatorUrlKey=uri
await_relays shop-outbox
assert_delivers
prints '^pause:local$' kubectl get deployment/shop --output 'jsonpath={..image}'
prints '^1000680000$' ps -C countersign -o uid:1=

step "the operator's rotation reaches the relays"
containers=$(relay_containers)
new_url owner shop-db-rw.default:5432/shop > uri
update_secret shop-db-app uri uri
for pod in $(relays); do
    eventually prints 'secrets reloaded' kubectl logs "$pod"
done
await_relays shop-outbox
assert_delivers
prints "^$containers$" relay_containers

uninstall shop
kubectl delete configmap countersign-contracts

step "a local trial needs neither TLS nor two replicas in sync"
kafka_tool kafka.admin.ConfigCommand --alter --topic shop.events --add-config min.insync.replicas=1
echo 'hostnossl all all all scram-sha-256' > "$work/postgres/hba.conf"
sql <<< 'SELECT pg_reload_conf()' > /dev/null
new_url owner 'postgres/shop?sslmode=disable' > postgres.url
documented docs/guides/kubernetes.md 'Try it on a local cluster'

step "the commands in the notes work"
commands=$(helm get notes countersign | grep '^  kubectl')
eventually timeout 300 sh -ec "$commands"
assert_delivers
