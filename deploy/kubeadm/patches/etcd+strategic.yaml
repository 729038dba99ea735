# Backups to a directory of the node, which should be a mount that all control-plane nodes share. Give this file's folder to
# every kubeadm init, join and upgrade with --patches. See docs/guide/kubeadm-backups.md.
spec:
  containers:
    - name: etcd
      # Set here, not in extraArgs: without this patch, the backups would go into the container.
      env:
        - name: ETCD_BACKUP_REPO
          value: /var/backups/etcd
      volumeMounts:
        - name: backups
          mountPath: /var/backups/etcd
  volumes:
    - name: backups
      hostPath:
        path: /var/backups/etcd
        type: DirectoryOrCreate
