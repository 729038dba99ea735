{{- include "dolmen.normalize" . -}}
{{- $name := include "dolmen.fullname" . }}
{{- $clientTLS := include "dolmen.tlsSecret" (list . "client") }}
{{- /* The folders of /etc/dolmen, and the Secret in each. */}}
{{- $secrets := dict "client" $clientTLS "peer" (include "dolmen.tlsSecret" (list . "peer")) "users" .Values.auth.usersSecret "jwt" .Values.auth.jwt.secretName "restore" .Values.restore.identitySecret -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  {{- include "dolmen.metadata" . | nindent 2 }}
spec:
  replicas: {{ include "dolmen.replicas" . }}
  serviceName: {{ $name }}-headless
  # No pod is ready before a majority runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      {{- include "dolmen.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "dolmen.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      # The server would read the variables of a Service named etcd-... as flags.
      enableServiceLinks: false
      # A member delays its exit by up to 100 s while the quorum needs it.
      terminationGracePeriodSeconds: 120
      securityContext:
        {{- include "dolmen.podSecurityContext" . | nindent 8 }}
      affinity:
        {{- with .Values.affinity }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
        {{- if not (hasKey .Values.affinity "podAntiAffinity") }}
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "dolmen.selector" . | nindent 18 }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            {{- range $key, $weight := dict "kubernetes.io/hostname" 100 "topology.kubernetes.io/zone" 50 }}
            - weight: {{ $weight }}
              podAffinityTerm:
                topologyKey: {{ $key }}
                labelSelector:
                  matchLabels:
                    {{- include "dolmen.selector" $ | nindent 20 }}
            {{- end }}
        {{- end }}
      {{- with include "dolmen.pullSecrets" . | fromJsonArray }}
      imagePullSecrets: {{ toJson . }}
      {{- end }}
      {{- range $field, $value := pick .Values "nodeSelector" "priorityClassName" "tolerations" "topologySpreadConstraints" }}
      {{- if $value }}
      {{- dict $field $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      containers:
        - name: etcd
          image: {{ include "dolmen.image" . | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [/usr/local/bin/etcd]
          args:
            {{- include "dolmen.args" . | nindent 12 }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            {{- if $clientTLS }}
            - name: ETCDCTL_CACERT
              value: /etc/dolmen/client/ca.crt
            {{- end }}
            {{- if .Values.tls.client.requireCertificates }}
            - name: ETCDCTL_CERT
              value: /etc/dolmen/client/tls.crt
            - name: ETCDCTL_KEY
              value: /etc/dolmen/client/tls.key
            {{- end }}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- with .Values.backup.credentialsSecret }}
          envFrom:
            - secretRef:
                name: {{ quote . }}
          {{- end }}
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
            {{- include "dolmen.resources" . | nindent 12 }}
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/etcd}
            - {name: tmp, mountPath: /tmp}
            {{- range $folder, $secret := $secrets }}
            {{- if $secret }}
            - {name: {{ $folder }}, mountPath: /etc/dolmen/{{ $folder }}, readOnly: true}
            {{- end }}
            {{- end }}
            {{- if .Values.backup.claimName }}
            - {name: backups, mountPath: /backups}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        {{- range $folder, $secret := $secrets }}
        {{- if $secret }}
        - {name: {{ $folder }}, secret: {secretName: {{ quote $secret }}}}
        {{- end }}
        {{- end }}
        {{- with .Values.backup.claimName }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ quote . }}}}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - {{ include "dolmen.claim" . | indent 6 | trim }}
