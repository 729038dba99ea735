apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: dolmen-etcd
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: dolmen-etcd
  endpoints:
    - port: http-metrics
