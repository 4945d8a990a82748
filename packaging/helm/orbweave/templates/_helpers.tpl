{{/* The name of the workload. A StatefulSet with more than 52 characters cannot create pods. */}}
{{- define "orbweave.fullname" -}}
{{- $name := ternary .Release.Name (printf "%s-orbweave" .Release.Name) (contains "orbweave" .Release.Name) -}}
{{- default $name .Values.fullnameOverride | replace "." "-" | trunc 52 | trimAll "-" -}}
{{- end }}

{{- define "orbweave.headlessService" -}}
{{ include "orbweave.fullname" . }}-nodes
{{- end }}

{{/* The domain under which each pod of the StatefulSet has its name. */}}
{{- define "orbweave.podDomain" -}}
{{ include "orbweave.headlessService" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The first three pods, as HOST:PORT. A ticket itself lists only IP addresses, which change with the pods. */}}
{{- define "orbweave.ticketHosts" -}}
{{- range $index := until (max .Values.replicas 1 | min 3 | int) -}}
{{ if $index }},{{ end }}{{ include "orbweave.fullname" $ }}-{{ $index }}.{{ include "orbweave.podDomain" $ }}:{{ add $.Values.port 1 }}
{{- end -}}
{{- end }}

{{- define "orbweave.ticketSecret" -}}
{{ .Values.ticket.secretName | default (printf "%s-ticket" (include "orbweave.fullname" .)) }}
{{- end }}

{{- define "orbweave.image" -}}
{{- with .Values.image -}}
{{ .repository }}{{ if .digest }}@{{ .digest }}{{ else }}:{{ .tag | default $.Chart.AppVersion }}{{ end }}
{{- end -}}
{{- end }}

{{- define "orbweave.selectorLabels" -}}
app.kubernetes.io/name: orbweave
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "orbweave.labels" -}}
{{ include "orbweave.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* Rejects combinations of values that would install, but not work. */}}
{{- define "orbweave.validate" -}}
{{- with .Values -}}
{{- if not .image.repository -}}
  {{- fail "image.repository is not set: no image is hosted, so push one to your registry and name it there" -}}
{{- end -}}
{{- if and .mesh.found (not .persistence.enabled) -}}
  {{- fail "mesh.found needs persistence.enabled: the founder's volume holds the only copy of the mesh's keys" -}}
{{- end -}}
{{- if eq .kind "DaemonSet" -}}
  {{- if and .persistence.enabled (not .persistence.hostPath) -}}
    {{- fail "a DaemonSet needs persistence.hostPath, or persistence.enabled=false for nodes that keep no data" -}}
  {{- end -}}
  {{- if and .mesh.found (not .mesh.founder) -}}
    {{- fail "a DaemonSet that founds a mesh needs mesh.founder: the name of one Kubernetes node" -}}
  {{- end -}}
  {{- if and .mesh.found (not .hostNetwork) -}}
    {{- fail "a DaemonSet that founds a mesh needs hostNetwork=true: its pods have no stable DNS names" -}}
  {{- end -}}
{{- else if or .mesh.founder .persistence.hostPath -}}
  {{- fail "mesh.founder and persistence.hostPath need kind=DaemonSet: in a StatefulSet, pod 0 founds and each pod claims a volume" -}}
{{- end -}}
{{- if and .tls.redirectToHttps (not .tls.secretName) -}}
  {{- fail "tls.redirectToHttps needs tls.secretName" -}}
{{- end -}}
{{- if and .metrics.serviceMonitor.enabled (not .metrics.enabled) -}}
  {{- fail "metrics.serviceMonitor.enabled needs metrics.enabled=true" -}}
{{- end -}}
{{- if and .metrics.enabled (not .metrics.token.secretName) -}}
  {{- fail "metrics.enabled needs metrics.token.secretName: a Secret with a random bearer token" -}}
{{- end -}}
{{- if and .metrics.enabled (has (sub .metrics.port .port | int) (until 4)) -}}
  {{- fail "metrics.port is one of the node's four ports, which start at port: choose another" -}}
{{- end -}}
{{- end -}}
{{- end }}
