{{- with include "ashlar.provision" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $.Release.Name }}-provision
  labels: {{ include "ashlar.labels" $ }}
data:
  setup.toml: {{ toJson . }}
{{- end }}
