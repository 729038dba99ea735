# Three members of Dolmen, in any namespace: set `image`, then run `kubectl apply --server-side -f dolmen.yaml`.
# Written by `cargo xtask chart` from deploy/helm/dolmen. Edit that, not this file.
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: dolmen
  labels:
    app.kubernetes.io/name: "dolmen"
    app.kubernetes.io/instance: "dolmen"
    app.kubernetes.io/component: etcd
spec:
  # Holds at any scale: it keeps the quorum of three or more members, and does not block a drain forever with fewer.
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: "dolmen"
      app.kubernetes.io/instance: "dolmen"
      app.kubernetes.io/component: etcd
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: dolmen
  labels:
    app.kubernetes.io/name: "dolmen"
    app.kubernetes.io/instance: "dolmen"
    app.kubernetes.io/component: etcd
automountServiceAccountToken: false
---
# The CA of the peer port, also written by the members. Whoever can read it can act as a member.
apiVersion: v1
kind: Secret
metadata:
  name: dolmen-peer-ca
  labels:
    app.kubernetes.io/name: "dolmen"
    app.kubernetes.io/instance: "dolmen"
    app.kubernetes.io/component: etcd
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
type: Opaque
---
# The cluster record. The members write its data; the manifest has none, so that no apply overwrites it.
apiVersion: v1
kind: ConfigMap
metadata:
  name: dolmen-cluster
  labels:
    app.kubernetes.io/name: "dolmen"
    app.kubernetes.io/instance: "dolmen"
    app.kubernetes.io/component: etcd
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    kustomize.toolkit.fluxcd.io/prune: disabled
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: dolmen
  labels:
    app.kubernetes.io/name: "dolmen"
    app.kubernetes.io/instance: "dolmen"
    app.kubernetes.io/component: etcd
rules:
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [dolmen]
    verbs: [get]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [dolmen-cluster]
    verbs: [get, update]
  - apiGroups: [""]
    resources: [secrets]
    resourceNames: [dolmen-peer-ca]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: dolmen
  labels:
    app.kubernetes.io/name: "dolmen"
    app.kubernetes.io/instance: "dolmen"
    app.kubernetes.io/component: etcd
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: dolmen
subjects:
  - kind: ServiceAccount
    name: dolmen
---
# For clients: leads to the members that are ready.
apiVersion: v1
kind: Service
metadata:
  name: dolmen
  labels:
    app.kubernetes.io/name: "dolmen"
    app.kubernetes.io/instance: "dolmen"
    app.kubernetes.io/component: etcd
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/name: "dolmen"
    app.kubernetes.io/instance: "dolmen"
    app.kubernetes.io/component: etcd
  ports:
    - {name: client, port: 2379, targetPort: client}
---
# Gives each pod its name in DNS, which the members need before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: dolmen-headless
  labels:
    app.kubernetes.io/name: "dolmen"
    app.kubernetes.io/instance: "dolmen"
    app.kubernetes.io/component: etcd
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: "dolmen"
    app.kubernetes.io/instance: "dolmen"
    app.kubernetes.io/component: etcd
  ports:
    - {name: client, port: 2379, targetPort: client}
    - {name: peer, port: 2380, targetPort: peer}
    - {name: metrics, port: 2381, targetPort: metrics}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: dolmen
  labels:
    app.kubernetes.io/name: "dolmen"
    app.kubernetes.io/instance: "dolmen"
    app.kubernetes.io/component: etcd
spec:
  replicas: 3
  serviceName: dolmen-headless
  # No pod is ready before a majority runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: "dolmen"
      app.kubernetes.io/instance: "dolmen"
      app.kubernetes.io/component: etcd
  template:
    metadata:
      labels:
        app.kubernetes.io/name: "dolmen"
        app.kubernetes.io/instance: "dolmen"
        app.kubernetes.io/component: etcd
    spec:
      serviceAccountName: dolmen
      automountServiceAccountToken: true
      # The server would read the variables of a Service named etcd-... as flags.
      enableServiceLinks: false
      # A member delays its exit by up to 100 s while the quorum needs it.
      terminationGracePeriodSeconds: 120
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: "dolmen"
                    app.kubernetes.io/instance: "dolmen"
                    app.kubernetes.io/component: etcd
            - weight: 50
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: "dolmen"
                    app.kubernetes.io/instance: "dolmen"
                    app.kubernetes.io/component: etcd
      containers:
        - name: etcd
          image: "localhost/dolmen/etcd:3.7.3-dolmen.0.7.0"
          imagePullPolicy: IfNotPresent
          command: [/usr/local/bin/etcd]
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/etcd/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --advertise-client-urls=http://$(POD_NAME).dolmen-headless.$(POD_NAMESPACE).svc.cluster.local:2379
            - --statefulset=$(POD_NAMESPACE)/dolmen
            - --statefulset-peer-url=https://dolmen-{ordinal}.dolmen-headless.$(POD_NAMESPACE).svc.cluster.local:2380
            - --statefulset-peer-ca=dolmen-peer-ca
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # Passes without a quorum, and while the pod waits for something that a restart would not fix.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
          # Passes for a voter that has caught up.
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
            failureThreshold: 3
          terminationMessagePolicy: FallbackToLogsOnError
          resources:
            requests:
              cpu: 100m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: ["ReadWriteOnce"]
        resources:
          requests:
            storage: 8Gi
