{{- $disks := until (int .Values.disks.count) }}
{{- /* `helm upgrade --reuse-values` omits the values that the installed chart lacked. */}}
{{- $stopWait := int (hasKey .Values "stopWaitSeconds" | ternary .Values.stopWaitSeconds 300) }}
{{- $provision := include "ashlar.provision" . }}
{{- $provisionSecrets := ternary (.Values.provisionSecrets | default list | uniq) list (ne $provision "") }}
{{- $annotations := deepCopy (.Values.podAnnotations | default dict) }}
{{- if $provision }}
{{- /* The server reads the file when it starts, so a change must replace the pods. */}}
{{- $_ := set $annotations "checksum/provision" (sha256sum $provision) }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{ include "ashlar.labels" . }}
spec:
  serviceName: {{ .Release.Name }}-peers
  replicas: {{ .Values.replicas }}
  # A new cluster forms only when all of its peers run.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {{ include "ashlar.labels" . }}
  template:
    metadata:
      labels: {{ include "ashlar.labels" . }}
      annotations: {{ toJson $annotations }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: {{ add $stopWait 70 }}
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      tolerations: {{ toJson .Values.tolerations }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      {{- if .Values.onePodPerMachine }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ include "ashlar.labels" . }}
      {{- end }}
      containers:
        - name: ashlar
          image: {{ required "set image; see docs/deploy/kubernetes.md" .Values.image | quote }}
          {{- if .Values.maintenance }}
          command: [sh, -c, "trap exit TERM; sleep infinity & wait"]
          {{- else }}
          args:
            - server
            {{- range $disks }}
            - /data/disk{{ add1 . }}
            {{- end }}
            - --advertise=$(POD_NAME).{{ include "ashlar.domain" . }}:7400
            - --secret-file=/secrets/cluster-secret
            - --listen=0.0.0.0:9000
            - --admin-listen=0.0.0.0:7401
            {{- if .Values.tlsSecret }}
            - --tls-cert=/tls/tls.crt
            - --tls-key=/tls/tls.key
            {{- end }}
            {{- if $provision }}
            - --provision=/provision/setup.toml
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: ASHLAR_PEERS, valueFrom: {configMapKeyRef: {name: {{ .Release.Name }}-peers, key: peers}}}
            - {name: ASHLAR_MEMBER, value: {{ printf "/data/disk{1...%d}" (len $disks) | quote }}}
            - {name: ASHLAR_ROOT_ACCESS_KEY_FILE, value: /secrets/root-access-key}
            - {name: ASHLAR_ROOT_SECRET_KEY_FILE, value: /secrets/root-secret-key}
            {{- if .Values.vaultKey }}
            {{- $_ := required "vaultKey needs masterKeySecret" .Values.masterKeySecret }}
            - {name: ASHLAR_VAULT_KEY, value: {{ quote .Values.vaultKey }}}
            - {name: ASHLAR_VAULT_TOKEN_FILE, value: /master-key/token}
            - {name: ASHLAR_VAULT_CA_FILE, value: /master-key/ca.crt}
            {{- else if .Values.masterKeySecret }}
            - {name: ASHLAR_MASTER_KEY_FILE, value: /master-key/master-key}
            {{- end }}
            {{- range .Values.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: s3, containerPort: 9000}
            - {name: internal, containerPort: 7400}
            - {name: admin, containerPort: 7401}
          {{- if not .Values.maintenance }}
          # A rollout continues only after /health/ready has passed. A pod may wait for its peers indefinitely.
          startupProbe: {httpGet: {path: /health/ready, port: admin}, periodSeconds: 2, timeoutSeconds: 5, failureThreshold: 2147483647}
          # From then on, one unavailable range must not take every pod out of the Service.
          readinessProbe: {httpGet: {path: /health/serves, port: admin}, periodSeconds: 5, timeoutSeconds: 5}
          livenessProbe: {tcpSocket: {port: internal}, failureThreshold: 6}
          lifecycle:
            preStop:
              exec:
                command:
                  - bash
                  - -c
                  - |
                    # Waiting cannot help a cluster that is too small, unavailable, or has lost its DNS names to an uninstall.
                    while (( (left = {{ $stopWait }} - SECONDS) > 0 && $(</peers/replicas) >= 3 )) &&
                        curl -sf --max-time 5 --noproxy '*' "http://$POD_NAME.{{ include "ashlar.domain" . }}:7401/health/ready" &&
                        ! timeout $left ashlar node can-stop "$POD_NAME"; do
                      sleep 2
                    done
                    # Lets the Service stop sending new connections.
                    sleep 5
          {{- end }}
          resources: {{ toJson .Values.resources }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
            - {name: peers, mountPath: /peers, readOnly: true}
            - {name: secrets, mountPath: /secrets, readOnly: true}
            {{- if .Values.masterKeySecret }}
            - {name: master-key, mountPath: /master-key, readOnly: true}
            {{- end }}
            {{- if .Values.tlsSecret }}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- end }}
            {{- if $provision }}
            - {name: provision, mountPath: /provision, readOnly: true}
            {{- end }}
            {{- range $index, $name := $provisionSecrets }}
            - {name: provision-secret-{{ $index }}, mountPath: {{ printf "/provision-secrets/%s" $name | quote }}, readOnly: true}
            {{- end }}
            {{- range $disks }}
            - {name: disk{{ add1 . }}, mountPath: /data/disk{{ add1 . }}}
            {{- end }}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: peers, configMap: {name: {{ .Release.Name }}-peers}}
        - name: secrets
          secret:
            secretName: {{ required "set existingSecret: there are no default credentials" .Values.existingSecret | quote }}
        {{- with .Values.masterKeySecret }}
        - name: master-key
          secret:
            secretName: {{ quote . }}
        {{- end }}
        {{- with .Values.tlsSecret }}
        - name: tls
          secret:
            secretName: {{ quote . }}
        {{- end }}
        {{- if $provision }}
        - {name: provision, configMap: {name: {{ .Release.Name }}-provision}}
        {{- end }}
        {{- range $index, $name := $provisionSecrets }}
        - {name: provision-secret-{{ $index }}, secret: {secretName: {{ quote $name }}}}
        {{- end }}
  volumeClaimTemplates:
    {{- range $disks }}
    - metadata:
        name: disk{{ add1 . }}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $.Values.disks.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ $.Values.disks.size }}
    {{- end }}
