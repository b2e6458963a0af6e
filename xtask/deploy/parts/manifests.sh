#!/usr/bin/env bash
# The plain manifests, applied with the guide's commands, deliver an event.
set -euo pipefail
source "$(dirname "$0")/../servers.sh"
source "$deploy/kubernetes.sh"

start_servers
start_kubernetes
create_users /run/secrets/countersign/ca.pem
documented docs/guides/kubernetes.md Kubernetes

# The guide uses the same commands for each later rollout.
for attempt in first second; do
    step "apply the manifests for the $attempt time"
    documented docs/guides/kubernetes.md 'Plain manifests'
    await_relays countersign
    assert_delivers
done
