# A shadow of any etcd that pods can reach: docs/guide/shadow.md. Its volume and its Secret give access to all keys, so use a
# namespace that only administrators can enter.
#
#   kubectl -n kube-system create secret generic dolmen-shadow --from-file=ca.crt --from-file=tls.crt --from-file=tls.key \
#     --from-literal=endpoints=https://10.0.0.1:2379,https://10.0.0.2:2379,https://10.0.0.3:2379
#   kubectl -n kube-system apply -f shadow.yaml
#   kubectl -n kube-system exec dolmen-shadow-0 -- \
#     dolmen shadow report --endpoints=https://127.0.0.1:12379 --insecure-skip-tls-verify
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dolmen-shadow
spec:
  serviceName: dolmen-etcd-shadow
  replicas: 1
  # Also replaces a pod that has never become ready.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: dolmen-shadow
  template:
    metadata:
      labels:
        app.kubernetes.io/name: dolmen-shadow
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: shadow
          image: localhost/dolmen/etcd:3.7.3-dolmen.0.7.0
          command:
            - dolmen
            - shadow
            - --endpoints=$(ENDPOINTS)
            - --data-dir=/var/lib/dolmen-shadow/data
            - --
            - --listen-metrics-urls=http://0.0.0.0:12381
            # Backups must be readable without this Kubernetes cluster.
            # - --backup-repo=s3://bucket/etcd
          env:
            - name: ENDPOINTS
              valueFrom:
                secretKeyRef: {name: dolmen-shadow, key: endpoints}
            - {name: ETCDCTL_CACERT, value: /etc/dolmen/ca.crt}
            - {name: ETCDCTL_CERT, value: /etc/dolmen/tls.crt}
            - {name: ETCDCTL_KEY, value: /etc/dolmen/tls.key}
          ports:
            - {name: http-metrics, containerPort: 12381}
          resources:
            requests:
              cpu: 100m
              memory: 256Mi
            limits:
              memory: 2Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          livenessProbe:
            httpGet: {port: http-metrics, path: /livez}
            timeoutSeconds: 15
            failureThreshold: 8
          # Ready while it is up to date with etcd.
          readinessProbe:
            httpGet: {port: http-metrics, path: /readyz}
            timeoutSeconds: 15
          volumeMounts:
            - {name: data, mountPath: /var/lib/dolmen-shadow}
            - {name: credentials, mountPath: /etc/dolmen, readOnly: true}
      volumes:
        - name: credentials
          secret:
            secretName: dolmen-shadow
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            # History takes a tenth of it.
            storage: 40Gi
---
apiVersion: v1
kind: Service
metadata:
  # The job in Prometheus: the alerts look for "etcd-shadow" in it.
  name: dolmen-etcd-shadow
  labels:
    # Selected by deploy/monitoring/service-monitor.yaml.
    app.kubernetes.io/name: dolmen-etcd
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: dolmen-shadow
  ports:
    - {name: http-metrics, port: 12381}
