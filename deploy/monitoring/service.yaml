# The metrics ports of kubeadm's members. Its name becomes the job's, which the alerts expect to contain "etcd".
apiVersion: v1
kind: Service
metadata:
  name: dolmen-etcd
  labels:
    app.kubernetes.io/name: dolmen-etcd
spec:
  clusterIP: None
  selector:
    component: etcd
    tier: control-plane
  ports:
    - name: http-metrics
      port: 2381
