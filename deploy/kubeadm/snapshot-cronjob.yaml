# Saves a snapshot every six hours, verifies it, and keeps a week of them. Works with Dolmen and with etcd. Mount a shared disk at
# /var/backups/etcd-snapshots on all control-plane nodes, or replace that volume. See docs/guide/kubeadm-backups.md.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: etcd-snapshot
  namespace: kube-system
spec:
  schedule: "0 */6 * * *"
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 2
      activeDeadlineSeconds: 1800
      template:
        spec:
          restartPolicy: Never
          hostNetwork: true
          automountServiceAccountToken: false
          nodeSelector:
            node-role.kubernetes.io/control-plane: ""
          tolerations:
            - key: node-role.kubernetes.io/control-plane
              effect: NoSchedule
          containers:
            - name: snapshot
              image: localhost/dolmen/etcd:3.7.3-dolmen.0.7.0-shell
              command: [bash, -euo, pipefail, -c]
              args:
                - |
                  cd /snapshots
                  etcdctl --endpoints=https://127.0.0.1:2379 snapshot save unverified
                  status=$(etcdutl snapshot status unverified -w json)
                  echo "$status"
                  last=0
                  if [[ -f last.json ]]; then last=$(jq .revision last.json); fi
                  if ! jq -e ".totalKey > 0 and .revision >= $last" <<<"$status" >/dev/null; then
                    echo "the snapshot is empty, or older than the last one (revision $last); after a restore, delete last.json" >&2
                    exit 1
                  fi
                  mv unverified "etcd-$(date -u +%Y%m%dT%H%M%SZ).db"
                  echo "$status" >last.json
                  find . -maxdepth 1 -name 'etcd-????????T??????Z.db' -mtime +7 -delete
              env:
                - { name: ETCDCTL_CACERT, value: /pki/ca.crt }
                - { name: ETCDCTL_CERT, value: /pki/client.crt }
                - { name: ETCDCTL_KEY, value: /pki/client.key }
              # It runs as root, who owns the key.
              securityContext:
                readOnlyRootFilesystem: true
                allowPrivilegeEscalation: false
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: ca, mountPath: /pki/ca.crt, readOnly: true }
                - { name: cert, mountPath: /pki/client.crt, readOnly: true }
                - { name: key, mountPath: /pki/client.key, readOnly: true }
                - { name: snapshots, mountPath: /snapshots }
          # Single files: their directory also has the key of the CA.
          volumes:
            - { name: ca, hostPath: { type: File, path: /etc/kubernetes/pki/etcd/ca.crt } }
            - { name: cert, hostPath: { type: File, path: /etc/kubernetes/pki/etcd/healthcheck-client.crt } }
            - { name: key, hostPath: { type: File, path: /etc/kubernetes/pki/etcd/healthcheck-client.key } }
            - { name: snapshots, hostPath: { type: DirectoryOrCreate, path: /var/backups/etcd-snapshots } }
