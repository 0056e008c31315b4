apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "ashlar.labels" . }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{ include "ashlar.labels" . }}
