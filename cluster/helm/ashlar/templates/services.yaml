apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "ashlar.labels" . }}
spec:
  type: {{ .Values.serviceType }}
  selector: {{ include "ashlar.labels" . }}
  ports:
    - {name: s3, port: 9000}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-peers
  labels: {{ include "ashlar.labels" . }}
spec:
  clusterIP: None
  # Nodes must find each other before any of them is ready.
  publishNotReadyAddresses: true
  selector: {{ include "ashlar.labels" . }}
  ports:
    - {name: internal, port: 7400}
    - {name: admin, port: 7401}
