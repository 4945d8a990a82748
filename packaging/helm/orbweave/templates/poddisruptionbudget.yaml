{{- if and .Values.podDisruptionBudget.enabled (eq .Values.kind "StatefulSet") -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "orbweave.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "orbweave.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ .Values.podDisruptionBudget.maxUnavailable }}
  # A pod that waits for a ticket must not block the maintenance of its machine.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "orbweave.selectorLabels" . | nindent 6 }}
{{- end }}
