# Monitoring of kubeadm's members with kube-prometheus-stack: kubectl apply -k deploy/monitoring. See docs/guide/monitoring.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: kube-system
labels:
  - pairs:
      # The name of your Helm release of kube-prometheus-stack. Its Prometheus ignores objects without this label.
      release: kube-prometheus-stack
resources:
  - service.yaml
  - service-monitor.yaml
  - prometheus-rule.yaml
  - dashboard.yaml
