# A learner shadow of a kubeadm cluster's etcd. Copy it to /etc/kubernetes/manifests on one control-plane node.
# See docs/guide/shadow-learner.md.
apiVersion: v1
kind: Pod
metadata:
  name: dolmen-shadow
  namespace: kube-system
  labels:
    # Not `component: etcd`, by which kubeadm finds etcd's endpoints.
    app.kubernetes.io/name: dolmen-shadow
spec:
  hostNetwork: true
  # A learner that was promoted must keep voting until it has left the cluster.
  terminationGracePeriodSeconds: 1800
  containers:
    - name: shadow
      image: localhost/dolmen/etcd:3.7.3-dolmen.0.7.0
      command:
        - dolmen
        - shadow
        # Add the other members to compare with them too. In an IPv6 cluster, use [::1].
        - --endpoints=https://127.0.0.1:2379
        - --cacert=/etc/kubernetes/pki/etcd/ca.crt
        - --cert=/etc/kubernetes/pki/etcd/healthcheck-client.crt
        - --key=/etc/kubernetes/pki/etcd/healthcheck-client.key
        # The address must be one of peer.crt. An IPv6 address needs brackets.
        - --peer-url=https://$(HOST_IP):12380
        - --data-dir=/var/lib/dolmen-shadow/data
        - --
        - --peer-cert-file=/etc/kubernetes/pki/etcd/peer.crt
        - --peer-key-file=/etc/kubernetes/pki/etcd/peer.key
        - --listen-metrics-urls=http://127.0.0.1:12381
        # Backups have no size limit. Enable them once their directory is on another disk than etcd's.
        # - --backup-repo=/var/backups/dolmen-shadow
      env:
        - name: HOST_IP
          valueFrom:
            fieldRef:
              fieldPath: status.hostIP
      resources:
        requests:
          cpu: 100m
          memory: 100Mi
        limits:
          cpu: "1"
          memory: 2Gi
      securityContext:
        allowPrivilegeEscalation: false
        capabilities:
          drop: [ALL]
        seccompProfile:
          type: RuntimeDefault
      # A shadow that hangs during a snapshot makes etcd's leader grow.
      livenessProbe:
        httpGet:
          host: 127.0.0.1
          port: 12381
          path: /livez
        timeoutSeconds: 15
        failureThreshold: 8
      readinessProbe:
        httpGet:
          host: 127.0.0.1
          port: 12381
          path: /readyz
        timeoutSeconds: 15
      volumeMounts:
        - {name: ca-crt, mountPath: /etc/kubernetes/pki/etcd/ca.crt, readOnly: true}
        - {name: healthcheck-client-crt, mountPath: /etc/kubernetes/pki/etcd/healthcheck-client.crt, readOnly: true}
        - {name: healthcheck-client-key, mountPath: /etc/kubernetes/pki/etcd/healthcheck-client.key, readOnly: true}
        - {name: peer-crt, mountPath: /etc/kubernetes/pki/etcd/peer.crt, readOnly: true}
        - {name: peer-key, mountPath: /etc/kubernetes/pki/etcd/peer.key, readOnly: true}
        - name: data
          mountPath: /var/lib/dolmen-shadow
        - name: backups
          mountPath: /var/backups/dolmen-shadow
  volumes:
    # Single files, because their directory also holds ca.key. Restart the pod after you renew them.
    - {name: ca-crt, hostPath: {path: /etc/kubernetes/pki/etcd/ca.crt, type: File}}
    - {name: healthcheck-client-crt, hostPath: {path: /etc/kubernetes/pki/etcd/healthcheck-client.crt, type: File}}
    - {name: healthcheck-client-key, hostPath: {path: /etc/kubernetes/pki/etcd/healthcheck-client.key, type: File}}
    - {name: peer-crt, hostPath: {path: /etc/kubernetes/pki/etcd/peer.crt, type: File}}
    - {name: peer-key, hostPath: {path: /etc/kubernetes/pki/etcd/peer.key, type: File}}
    # Create these two yourself, on another disk than etcd's.
    - name: data
      hostPath:
        path: /var/lib/dolmen-shadow
        type: Directory
    - name: backups
      hostPath:
        path: /var/backups/dolmen-shadow
        type: Directory
