#!/usr/bin/env bash
# Checks what the chart renders for its values, without a cluster. Needs helm and the full Git history.
set -euo pipefail
cd "$(dirname "$0")"
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
cp -rL countersign "$work/current"

render() { helm template outbox "$work/current" --values countersign/ci/example-values.yaml "$@"; }

# expect COUNT PATTERN: requires that so many lines of $output match.
expect() {
    if [ "$(grep -cE -- "$2" <<< "$output")" != "$1" ]; then
        echo "expected $1 lines with '$2' in:"$'\n'"$output" >&2
        exit 1
    fi
}

# The last release's values give the same manifests. That also holds with its defaults, which --reuse-values keeps.
git -C ../../.. archive --prefix released/ 6105b3ce:config/deploy/helm/countersign | tar -x -C "$work"
cp --remove-destination countersign/alerts.yml "$work/released"
cp -r "$work/current" "$work/reused"
cp "$work/released/values.yaml" "$work/reused"
for chart in "$work"/{released,reused,current}; do
    helm template outbox "$chart" --values "$work/released/ci/example-values.yaml" \
        --values "$work/released/ci/pod-values.yaml" > "$chart.yaml"
    diff "$work/released.yaml" "$chart.yaml"
done

output=$(render)
expect 2 '"helm.sh/hook":"pre-install,pre-upgrade"'
expect 1 '"helm.sh/hook-output-log-policy":"hook-failed"'

output=$(render --set environment=development)
expect 2 'environment = "development"'

# No name, reference or selector keeps the release's name.
output=$(render --set fullnameOverride=renamed)
expect 0 '(name|instance): outbox'

# The relays and the job get their two URLs, and only the job gets the owner's.
output=$(render --set secret=,databaseUrlSecret=relay-login,databaseUrlKey=uri,operatorUrlSecret=operator-login,migration.urlKey=dsn)
expect 2 'secretName: "relay-login".*key: "uri"'
expect 2 'secretName: "operator-login".*key: "operator.url"'
expect 4 'database = ".*/(database-url/uri|operator-url/operator.url)"'
expect 1 'owner/dsn'
expect 0 'name: secrets'

output=$(! render --set operatorUrlSecret=operator-login,operatorUrlKey= 2>&1)
expect 1 'set .operatorUrlKey'

# OpenShift assigns the ids itself.
output=$(render --set podSecurityContext.runAsNonRoot=true,securityContext.privileged=false)
expect 0 'runAsUser|fsGroup'
expect 3 'securityContext: \{"privileged":false\}'

output=$(render --values countersign/ci/platform-values.yaml --set podLabels.team=shop)
expect 2 'automountServiceAccountToken: true'
expect 2 '"argocd.argoproj.io/hook":"Sync".*"helm.sh/hook"'
expect 1 'sync-wave":"2"'
expect 1 'labels: .*istio.io/inject.*"team"'
expect 1 'annotations: .*nativeSidecar'

# `helm template` leaves out the notes, so a template includes them.
echo 'notes: | {{- include "countersign/templates/NOTES.txt" . | nindent 2 }}' > "$work/current/templates/notes.yaml"

# This fails if known-values.yaml lacks a name of values.yaml or of an example.
examples=(countersign/ci/*.yaml)
output=$(render "${examples[@]/#/--values=}" --set global.region=eu,fullnameOverride=renamed --namespace shop)
expect 0 WARNING
expect 1 'kubectl --namespace shop rollout status deployment/renamed'

output=$(render --set replica=3,migration.enable=false,console.ingress.hots=example.com)
expect 3 'WARNING.* .(replica|migration.enable|console.ingress.hots).,'
