{{/* The arguments of the container, one list item on each line. */}}
{{- define "orbweave.args" -}}
{{- $isStatefulSet := eq .Values.kind "StatefulSet" -}}
- start
{{- /* A node saves its flags. Without this, a value that was removed from the release would stay in effect. */}}
- --forget=all
- --port={{ int .Values.port }}
- --no-mdns
- --cache=/var/lib/orbweave/compiled
- --ticket-file=/etc/orbweave/ticket/{{ .Values.ticket.key }}
- --shutdown-delay={{ int .Values.shutdownDelaySeconds }}s
- --rejoin-timeout=5m
{{- if $isStatefulSet }}
- --name=$(POD_NAME)
{{- /* Peers store this name, and resolve it again when the pod's address has changed. */}}
- --advertise=$(POD_NAME).{{ include "orbweave.podDomain" . }}
{{- end }}
{{- with .Values.mesh.found }}
- --found={{ . }}
{{- if $isStatefulSet }}
- --founder={{ include "orbweave.fullname" $ }}-0
{{- else }}
{{- /* A node's default name is the first label of its host name. */}}
- --founder={{ splitList "." $.Values.mesh.founder | first }}
{{- end }}
{{- end }}
{{- with .Values.mesh.zone }}
- --zone={{ . }}
{{- end }}
{{- range $key, $value := .Values.mesh.labels }}
- {{ printf "--label=%s=%s" $key $value | quote }}
{{- end }}
{{- range .Values.mesh.peers }}
- {{ printf "--peer=%s" . | quote }}
{{- end }}
{{- if .Values.tls.secretName }}
- --tls-cert=/etc/orbweave/tls/tls.crt
- --tls-key=/etc/orbweave/tls/tls.key
{{- end }}
{{- if .Values.tls.redirectToHttps }}
- --redirect-to-https
{{- end }}
{{- with .Values.metrics }}
{{- if .enabled }}
- --admin-address={{ ternary "[::]" .listen (eq .listen "::") }}:{{ int .port }}
- --metrics-token-file=/etc/orbweave/metrics/{{ .token.key }}
{{- end }}
{{- end }}
{{- range .Values.extraArgs }}
- {{ quote . }}
{{- end }}
{{- end }}

{{/* The pod template of the StatefulSet or DaemonSet. */}}
{{- define "orbweave.pod" -}}
{{- $isStatefulSet := eq .Values.kind "StatefulSet" -}}
metadata:
  labels:
    {{- merge (include "orbweave.labels" . | fromYaml) .Values.podLabels | toYaml | nindent 4 }}
  {{- with .Values.podAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  automountServiceAccountToken: false
  # A Service named orbweave would set ORBWEAVE_PORT=tcp://…, which the node would read as --port.
  enableServiceLinks: false
  terminationGracePeriodSeconds: {{ add .Values.shutdownDelaySeconds 45 }}
  securityContext: {{- toYaml .Values.podSecurityContext | nindent 4 }}
  {{- if .Values.hostNetwork }}
  hostNetwork: true
  dnsPolicy: ClusterFirstWithHostNet
  {{- end }}
  {{- range $field := list "imagePullSecrets" "priorityClassName" "nodeSelector" "tolerations" "affinity" "topologySpreadConstraints" }}
  {{- with get $.Values $field }}
  {{ $field }}: {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- end }}
  {{- if and $isStatefulSet (not .Values.topologySpreadConstraints) }}
  topologySpreadConstraints:
    - topologyKey: kubernetes.io/hostname
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels: {{- include "orbweave.selectorLabels" . | nindent 10 }}
  {{- end }}
  containers:
    - name: orbweave
      image: {{ include "orbweave.image" . | quote }}
      imagePullPolicy: {{ .Values.image.pullPolicy }}
      args: {{- include "orbweave.args" . | nindent 8 }}
      env:
        - name: POD_NAME
          valueFrom:
            fieldRef: { fieldPath: metadata.name }
        # A node must own its state directory, and the top directory of a volume belongs to root.
        - name: ORBWEAVE_DIR
          value: /var/lib/orbweave/node
        {{- with .Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - { name: http, containerPort: {{ int .Values.port }}, protocol: TCP }
        - { name: mesh-udp, containerPort: {{ add .Values.port 1 }}, protocol: UDP }
        - { name: mesh-tcp, containerPort: {{ add .Values.port 1 }}, protocol: TCP }
        {{- if .Values.tls.secretName }}
        - { name: https, containerPort: {{ add .Values.port 3 }}, protocol: TCP }
        {{- end }}
        {{- if .Values.metrics.enabled }}
        - { name: metrics, containerPort: {{ int .Values.metrics.port }}, protocol: TCP }
        {{- end }}
      {{- range $probe, $path := dict "startupProbe" "live" "livenessProbe" "live" "readinessProbe" "ready" }}
      {{ $probe }}:
        httpGet: { path: /.well-known/orbweave/{{ $path }}, port: http }
        {{- with get $.Values $probe }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- end }}
      resources: {{- toYaml .Values.resources | nindent 8 }}
      securityContext: {{- toYaml .Values.securityContext | nindent 8 }}
      terminationMessagePolicy: FallbackToLogsOnError
      volumeMounts:
        - { name: state, mountPath: /var/lib/orbweave }
        - { name: tmp, mountPath: /tmp }
        # Whole directories, because the kubelet does not update a file that is mounted with subPath.
        - { name: ticket, mountPath: /etc/orbweave/ticket, readOnly: true }
        {{- if .Values.tls.secretName }}
        - { name: tls, mountPath: /etc/orbweave/tls, readOnly: true }
        {{- end }}
        {{- if .Values.metrics.enabled }}
        - { name: metrics, mountPath: /etc/orbweave/metrics, readOnly: true }
        {{- end }}
        {{- with .Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumes:
    {{- if not .Values.persistence.enabled }}
    - { name: state, emptyDir: {} }
    {{- else if not $isStatefulSet }}
    - name: state
      hostPath: { path: {{ quote .Values.persistence.hostPath }}, type: Directory }
    {{- end }}
    - { name: tmp, emptyDir: {} }
    # The Secrets have mode 0440, so that the node can read them through fsGroup.
    - name: ticket
      secret: { secretName: {{ include "orbweave.ticketSecret" . | quote }}, defaultMode: 288, optional: true }
    {{- with .Values.tls.secretName }}
    - name: tls
      secret: { secretName: {{ quote . }}, defaultMode: 288 }
    {{- end }}
    {{- if .Values.metrics.enabled }}
    - name: metrics
      secret: { secretName: {{ quote .Values.metrics.token.secretName }}, defaultMode: 288 }
    {{- end }}
    {{- with .Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
