# An installed release of Bitnami's chart before version 9, whose selector has no component.
global:
  installed:
    Service:
      spec:
        selector: &labels {app.kubernetes.io/name: etcd, app.kubernetes.io/instance: db}
    StatefulSet:
      spec:
        replicas: 5
        serviceName: db-etcd-headless
        podManagementPolicy: Parallel
        selector: {matchLabels: *labels}
        template:
          spec:
            containers:
              - name: etcd
                env:
                  - name: ETCD_INITIAL_ADVERTISE_PEER_URLS
                    value: http://$(MY_POD_NAME).db-etcd-headless.shop.svc.cluster.local:2380
        volumeClaimTemplates:
          - metadata: {name: data}
            spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 8Gi}}}
