# A one-node Kubernetes on the private host. It has no kube-proxy, so a Service is reached at its endpoints.
# shellcheck shell=bash
source "$(dirname "${BASH_SOURCE[0]}")/checks.sh"

start_kubernetes() {
    step "start Kubernetes"
    "$deploy/images.sh" countersign nginx pause
    docker tag countersign registry.example.com/countersign:0.1
    docker tag countersign countersign:local
    docker images --format '{{.Repository}}:{{.Tag}}' | xargs docker save | ctr --namespace k8s.io images import - > /dev/null

    (cd "$work" && start_control_plane)
    (cd "$work" && start_kubelet)
    eventually kubectl wait --for condition=Ready node/node
    eventually kubectl get serviceaccount default
    kubectl label namespace default pod-security.kubernetes.io/enforce=restricted
    trap save_pod_logs EXIT

    # The guide's commands run in a checkout.
    ln -s "$root/config" config
}

start_control_plane() {
    local token
    token=$(openssl rand -hex 16)
    echo "$token,admin,1,system:masters" > tokens
    openssl genrsa -out accounts.key 2048

    daemon etcd --data-dir /run/etcd
    daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir certs --token-auth-file tokens \
        --advertise-address 10.99.0.1 --service-cluster-ip-range 10.97.0.0/24 --service-account-issuer test \
        --service-account-key-file accounts.key --service-account-signing-key-file accounts.key

    kubectl config set-cluster test --server https://10.99.0.1:6443 --certificate-authority certs/apiserver.crt
    kubectl config set-credentials admin --token "$token"
    kubectl config set-context test --cluster test --user admin
    kubectl config use-context test
    eventually kubectl get --raw /readyz

    local options=(--kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0)
    daemon kube-controller-manager "${options[@]}" --flex-volume-plugin-dir "$work/plugins"
    daemon kube-scheduler "${options[@]}"
}

start_kubelet() {
    # The kubelet insists on writing these settings, so it gets ordinary files in their place.
    for setting in vm/overcommit_memory kernel/panic{,_on_oops}; do
        echo 0 > "${setting#*/}"
        mount --bind "${setting#*/}" "/proc/sys/$setting"
    done

    daemon kubelet --kubeconfig "$KUBECONFIG" --config "$deploy/kubelet.yaml" --node-ip 10.99.0.1 \
        --root-dir "$work/kubelet" --volume-plugin-dir "$work/plugins"
}

save_pod_logs() {
    kubectl describe pods > "$logs/pods.txt"
    cp -r /var/log/pods "$logs"
}

# Prints the relays' pods, each as pod/NAME.
relays() { kubectl get pods --selector app.kubernetes.io/name=countersign --output name; }

# await_relays DEPLOYMENT: waits until the old pods have gone, and every pod is ready.
await_relays() {
    kubectl rollout status "deployment/$1" --timeout 5m > /dev/null
    eventually relays_are_ready "$(kubectl get "deployment/$1" --output 'jsonpath={.spec.replicas}')"
}

# A pod's status lags behind its probe, so this also asks each relay.
relays_are_ready() {
    local pods address
    pods=$(kubectl get pods --selector app.kubernetes.io/name=countersign --output json)
    jq --exit-status ".items | length == $1 and all(.[].status.containerStatuses[]; .ready)" <<< "$pods" || return
    for address in $(jq --raw-output '.items[].status.podIP' <<< "$pods"); do
        curl --silent --fail-with-body --max-time 10 "http://$address:9464/readyz/relay" || return
    done
}

# Prints the ids of the relays' containers, which change with each restart.
relay_containers() {
    kubectl get pods --selector app.kubernetes.io/name=countersign \
        --output 'jsonpath={.items[*].status.containerStatuses[?(@.name=="relay")].containerID}'
}

# update_secret NAME KEY FILE
update_secret() {
    jq --raw-input --arg key "$2" '{stringData: {($key): .}}' "$3" | kubectl patch secret "$1" --patch-file /dev/stdin
}

uninstall() {
    helm uninstall "$1"
    eventually relays_are_ready 0
}
