# Defragments every member once a week, followers first. Dolmen frees space by itself; etcd members need this.
# See docs/guide/kubeadm-backups.md.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: etcd-defragment
  namespace: kube-system
spec:
  schedule: "30 3 * * 0"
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
            - name: defragment
              image: localhost/dolmen/etcd:3.7.3-dolmen.0.7.0-shell
              command: [bash, -euo, pipefail, -c]
              args:
                - |
                  status=$(etcdctl --endpoints=https://127.0.0.1:2379 endpoint status --cluster -w json)
                  leads='.Status.leader == .Status.header.member_id'
                  for endpoint in $(jq -r "sort_by($leads) | .[].Endpoint" <<<"$status"); do
                    this=--endpoints=$endpoint
                    if [[ $(etcdctl "$this" endpoint status -w json | jq ".[0] | $leads") == true ]]; then
                      # Not with jq, which rounds ids.
                      other=$(etcdctl "$this" member list | awk -F ', ' -v own="$endpoint" '$5 != own && $6 == "false" { id = $1 } END { print id }')
                      if [[ $other ]]; then
                        etcdctl "$this" move-leader "$other"
                        sleep 5
                      fi
                    fi
                    etcdctl "$this" --command-timeout=10m defrag
                  done
                  # This would also clear CORRUPT, which needs a person.
                  alarms=$(etcdctl --endpoints=https://127.0.0.1:2379 alarm list)
                  if [[ $alarms == *CORRUPT* ]]; then
                    echo "$alarms" >&2
                    exit 1
                  fi
                  etcdctl --endpoints=https://127.0.0.1:2379 alarm disarm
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
          # Single files: their directory also has the key of the CA.
          volumes:
            - { name: ca, hostPath: { type: File, path: /etc/kubernetes/pki/etcd/ca.crt } }
            - { name: cert, hostPath: { type: File, path: /etc/kubernetes/pki/etcd/healthcheck-client.crt } }
            - { name: key, hostPath: { type: File, path: /etc/kubernetes/pki/etcd/healthcheck-client.key } }
