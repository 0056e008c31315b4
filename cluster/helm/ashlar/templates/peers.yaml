# Kept out of the pod template, so that scaling restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-peers
  labels: {{ include "ashlar.labels" . }}
data:
  peers: {{ printf "%s-{0...%d}.%s" .Release.Name (sub .Values.replicas 1) (include "ashlar.domain" .) | quote }}
  replicas: {{ quote .Values.replicas }}
