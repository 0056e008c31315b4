{{- define "ashlar.labels" -}}
{app.kubernetes.io/name: ashlar, app.kubernetes.io/instance: {{ quote .Release.Name }}}
{{- end }}

{{- define "ashlar.domain" -}}
{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc
{{- end }}
