{{- define "ashlar.labels" -}}
{app.kubernetes.io/name: ashlar, app.kubernetes.io/instance: {{ quote .Release.Name }}}
{{- end }}

{{- define "ashlar.domain" -}}
{{ .Release.Name }}-peers.{{ .Release.Namespace }}.svc
{{- end }}

{{- /* The text of the set-up file; empty if there is none. */}}
{{- define "ashlar.provision" -}}
{{- with .Values.provision }}
{{- if kindIs "string" . }}{{ . }}{{ else }}
{{- include "ashlar.checkProvision" (list "provision" .) }}
{{- toToml . }}
{{- end }}
{{- end }}
{{- end }}

{{- /* Refuses a null, which toToml would drop, and a secret that would end up in the ConfigMap. */}}
{{- define "ashlar.checkProvision" -}}
{{- $path := first . }}
{{- $value := index . 1 }}
{{- if kindIs "invalid" $value }}
{{- fail (printf "%s has no value; write {} to use the defaults" $path) }}
{{- else if or (kindIs "map" $value) (kindIs "slice" $value) }}
{{- range $key, $item := $value }}
{{- include "ashlar.checkProvision" (list (printf "%s.%v" $path $key) $item) }}
{{- end }}
{{- else if regexMatch `\.(keys\.[0-9]+\.secret_key|targets\.[^.]+\.(password|signing_secret|client_key))$` $path }}
{{- fail (printf "%s must refer to a Secret: {file: /provision-secrets/SECRET/ENTRY}" $path) }}
{{- end }}
{{- end }}
