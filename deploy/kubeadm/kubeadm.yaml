# A new cluster on Dolmen: kubeadm init --config kubeadm.yaml. See docs/guide/kubeadm.md.
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
etcd:
  local:
    # kubeadm appends /etcd.
    imageRepository: localhost/dolmen
    imageTag: 3.7.3-dolmen.0.7.0
    # extraArgs:
    #   # Backups. This is the only directory of the node, beside the data, that the pod can read.
    #   - name: backup-repo
    #     value: s3://prod-etcd/cluster-a?region=eu-central-1&credentials-file=/etc/kubernetes/pki/etcd/s3-credentials
    #   # Lets Prometheus, and anyone else who reaches the node, read the metrics.
    #   - name: listen-metrics-urls
    #     value: http://0.0.0.0:2381
