apiVersion: v1
kind: Service
metadata:
  name: {{ include "orbweave.fullname" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "orbweave.labels" . | nindent 4 }}
    app.kubernetes.io/component: ingress
  {{- with .Values.service.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- with .Values.service.externalTrafficPolicy }}
  externalTrafficPolicy: {{ . }}
  {{- end }}
  selector: {{- include "orbweave.selectorLabels" . | nindent 4 }}
  ports:
    - { name: http, port: {{ int .Values.service.httpPort }}, targetPort: http, protocol: TCP }
    {{- if .Values.tls.secretName }}
    - { name: https, port: {{ int .Values.service.httpsPort }}, targetPort: https, protocol: TCP }
    {{- end }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "orbweave.headlessService" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "orbweave.labels" . | nindent 4 }}
    app.kubernetes.io/component: nodes
spec:
  clusterIP: None
  # Nodes must find one another before they are ready.
  publishNotReadyAddresses: true
  selector: {{- include "orbweave.selectorLabels" . | nindent 4 }}
  ports:
    - { name: mesh-udp, port: {{ add .Values.port 1 }}, targetPort: mesh-udp, protocol: UDP }
    - { name: mesh-tcp, port: {{ add .Values.port 1 }}, targetPort: mesh-tcp, protocol: TCP }
    {{- if .Values.metrics.enabled }}
    - { name: metrics, port: {{ int .Values.metrics.port }}, targetPort: metrics, protocol: TCP }
    {{- end }}
