#!/usr/bin/env bash
# Makes a node of the lab part of a cluster. It runs on the node.
#
#   init, join           run kubeadm, with the program /opt/lab/etcd in etcd's image
#   join-worker          join without a control plane, and offer volumes
#   credentials          print what a joining node needs in /etc/kubernetes, as a tarball
#   worker-credentials   the same for a worker
#   addons               after a `kubeadm init` of your own: set up kubectl, DNS and volumes
set -euo pipefail

if [[ ! -e /run/lab-booted ]]; then
    echo "$0 runs only on a node of the lab" >&2
    exit 1
fi
cd /opt/lab
address=10.0.0.${HOSTNAME#m}

import_etcd() {
    local name
    name=$(kubeadm config images list --config kubeadm.yaml | grep /etcd:)
    ./image.sh "$name" etcd | ctr -n k8s.io images import -
}

# There is no load balancer: each node uses its own API server.
use_own_api_server() {
    sed -i "s/.* api.lab/$address api.lab/" /etc/hosts
    sed "s/api.lab:/$address:/" /etc/kubernetes/admin.conf >/root/.kube/config
}

# create_volumes NAME...: nothing provisions volumes, and a released one is not used again.
create_volumes() {
    local name
    for name; do
        mkdir -p "/var/lib/volumes/$name"
        sed "s/NUMBER/$name/; s/\[m1\]/[$HOSTNAME]/" volume.yaml
    done | kubectl create --validate=false -f -
}

create_token() {
    kubeadm token create --kubeconfig /root/.kube/config >/etc/kubernetes/token
}

join() {
    sed -i "s/ADDRESS/$address/; s/TOKEN/$(</etc/kubernetes/token)/" join.yaml
    kubeadm join --config join.yaml
}

addons() {
    use_own_api_server
    kubectl apply --server-side --force-conflicts -f addons.yaml
    create_volumes {1..80}
    kubectl -n kube-system rollout status deployment coredns --timeout 5m
    kubectl wait --for create serviceaccount/default --timeout 2m
}

case $1 in
init)
    import_etcd
    kubeadm init --config kubeadm.yaml --skip-token-print
    addons
    ;;
join)
    import_etcd
    join
    use_own_api_server
    ;;
join-worker)
    sed -i '/^controlPlane:/d; /localAPIEndpoint:/d' join.yaml
    join
    mv /etc/kubernetes/admin.conf /root/.kube/config
    create_volumes "$HOSTNAME"-{1..5}
    kubectl wait --for condition=Ready "node/$HOSTNAME" --timeout 5m
    ;;
credentials)
    create_token
    tar -C /etc/kubernetes -c token pki/{ca,front-proxy-ca,etcd/ca}.{crt,key} pki/sa.{key,pub}
    ;;
worker-credentials)
    create_token
    tar -C /etc/kubernetes -c token admin.conf
    ;;
addons) addons ;;
*) exit 2 ;;
esac
