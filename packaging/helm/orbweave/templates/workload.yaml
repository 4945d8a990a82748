{{- include "orbweave.validate" . -}}
apiVersion: apps/v1
kind: {{ .Values.kind }}
metadata:
  name: {{ include "orbweave.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels: {{- include "orbweave.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- include "orbweave.selectorLabels" . | nindent 6 }}
  template: {{- include "orbweave.pod" . | nindent 4 }}
  {{- if eq .Values.kind "StatefulSet" }}
  replicas: {{ int .Values.replicas }}
  serviceName: {{ include "orbweave.headlessService" . }}
  # A pod that waits for a ticket or for its peers must not block the others. Updates still take one pod at a time.
  podManagementPolicy: Parallel
  {{- if .Values.persistence.enabled }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: state
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: { storage: {{ quote .Values.persistence.size }} }
  {{- end }}
  {{- end }}
