#!/usr/bin/env bash
# The chart, installed in production mode with the guide's commands, loses and reorders no event through routine changes.
set -euo pipefail
source "$(dirname "$0")/../servers.sh"
source "$deploy/kubernetes.sh"
source "$deploy/tokens.sh"
chart=config/deploy/helm/countersign
guide=docs/guides/kubernetes.md

upgrade() { helm upgrade countersign $chart --reuse-values "$@"; }

assert_healthy() {
    await_relays countersign
    assert_delivers
}

# console PATH CURL_OPTION...: requests a page from one of the Service's endpoints.
console() {
    local endpoint
    endpoint=$(kubectl get endpointslices --selector kubernetes.io/service-name=countersign \
        --output 'jsonpath={.items[0].endpoints[0].addresses[0]}:{.items[0].ports[0].port}')
    curl --silent --show-error --location --max-time 60 --cacert ca.pem --cookie cookies --cookie-jar cookies \
        --connect-to "::$endpoint" "https://countersign.example.com$1" "${@:2}"
}

start_servers
start_kubernetes
create_users /run/secrets/countersign/ca.pem
issue_certificate console DNS:countersign.example.com
create_signing_key

step "install"
documented $guide Kubernetes
# This cluster has neither the Prometheus Operator nor an identity provider.
update_secret countersign jwks.json jwks.json
sed '/^monitoring:/d; s|https://login.example.com/jwks|/run/secrets/countersign/jwks.json|' $chart/ci/example-values.yaml > values.yaml
documented $guide 'Install with Helm'
start_load
assert_healthy
prints '^environment = "?production' kubectl exec deployment/countersign -- countersign config show

step "the console answers through its proxy"
prints 'action="/console/sign-in"' console /console
prints 'Sign out' console /console/sign-in --fail --header 'Origin: https://countersign.example.com' --data "token=$(token)"

step "a rollout"
kubectl rollout restart deployment/countersign
assert_healthy

step "a killed pod"
pod=$(relays | sed -n 1p)
container=$(kubectl get "$pod" --output 'jsonpath={.status.containerStatuses[?(@.name=="relay")].containerID}')
ctr --namespace k8s.io tasks kill --signal SIGKILL "${container#containerd://}"
kubectl delete "$pod" --now
assert_healthy

step "a rotated Secret needs no restart"
containers=$(relay_containers)
new_url relay 'postgres/shop?sslrootcert=/run/secrets/countersign/ca.pem' > postgres.url
update_secret countersign postgres.url postgres.url
for pod in $(relays); do
    eventually prints 'secrets reloaded' kubectl logs "$pod"
done
assert_healthy
prints "^$containers$" relay_containers

step "a new contract"
cp "$root/config/deploy/systemd/countersign.toml" .
"$binary" contracts add --name shop.order.paid --to shop-events --aggregate order --no-schema
"$binary" contracts lock
documented $guide 'Publish a new contract'
sql <<< "SELECT place_order('paid', 'shop.order.paid')"
assert_healthy

step "Helm prints why the job failed, and the relays stay"
prints 'owner/absent.url' fails upgrade --set migration.urlKey=absent.url
prints "^$containers$" relay_containers

step "the runbook raises the memory limit while Kafka is unreachable"
outage=(INPUT --protocol tcp --dport 9093 --jump REJECT --reject-with tcp-reset)
iptables --insert "${outage[@]}"
prints 'nothing was changed' fails upgrade --set resources.limits.memory=2Gi
documented runbooks/relay-down.md 'Raise the memory limit'
eventually prints 'Running +2Gi' kubectl get pods --selector app.kubernetes.io/name=countersign \
    --output 'custom-columns=:status.phase,:spec.containers[0].resources.limits.memory'
iptables --delete "${outage[@]}"
assert_healthy

step "an upgrade from 0.2.0's chart with --reuse-values, which warns of an unknown value"
uninstall countersign
git -C "$root" archive --prefix released/ 6105b3ce config/deploy | tar -x
helm install countersign released/$chart --values values.yaml
assert_healthy
prints 'WARNING.*replicaCount' upgrade --set podAnnotations.revision=second,replicaCount=3
assert_healthy
prints '^environment = "?production' kubectl exec deployment/countersign -- countersign config show

step "a rollback"
containers=$(relay_containers)
helm rollback countersign 1
assert_healthy
[ "$(relay_containers)" != "$containers" ] || fail "the rollback did not replace the pods"

step "every event has arrived in order, and every pod is ready"
stop_load
assert_all_arrived_in_order
await_relays countersign
eventually kubectl exec deployment/countersign -- countersign status
