{{- define "tercet.name" -}}
{{ contains "tercet" .Release.Name | ternary .Release.Name (print .Release.Name "-tercet") }}
{{- end }}

{{- define "tercet.secret" -}}
{{ .Values.existingSecret | default (include "tercet.name" .) }}
{{- end }}

{{/* The Secret with the database's URL if the chart runs `tercet serve`, and nothing if it runs a cluster. */}}
{{- define "tercet.serve" -}}
{{- /* `helm upgrade --reuse-values` from an earlier chart has no such section. */ -}}
{{ (.Values.serve | default dict).secret | default "" }}
{{- end }}

{{/* The kinds of pods, separated by spaces. Those of `tercet serve` count as frontends. */}}
{{- define "tercet.roles" -}}
{{ include "tercet.serve" . | empty | ternary "frontend worker" "frontend" }}
{{- end }}

{{/* The Secret with the certificates that the chart makes, or nothing if it is told to make none. */}}
{{- define "tercet.generatedTls" -}}
{{- /* `helm upgrade --reuse-values` from an earlier chart has no such value. */}}
{{- if ne (toString .Values.tls.generate) "false" }}{{ include "tercet.name" . }}-tls{{ end }}
{{- end }}

{{/* The Secrets with the certificates for RESP and REST, and for the connections within the cluster, if there are any. */}}
{{- define "tercet.clientsTls" -}}
{{ .Values.tls.clientsSecret | default (include "tercet.generatedTls" .) }}
{{- end }}

{{- define "tercet.clusterTls" -}}
{{ if not (include "tercet.serve" .) }}{{ .Values.tls.clusterSecret | default (include "tercet.generatedTls" .) }}{{ end }}
{{- end }}

{{/* The installed StatefulSets of the workers, as a YAML list under `sets`. It is empty without access to the cluster. */}}
{{- define "tercet.installedWorkers" -}}
sets:
{{- range (lookup "apps/v1" "StatefulSet" .Release.Namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- $wanted := include "tercet.labels" (list $ "worker") | fromYaml }}
{{- if deepEqual $wanted (pick $labels "app.kubernetes.io/name" "app.kubernetes.io/instance" "app.kubernetes.io/component") }}
  - {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The file of the clients' authorities, if clients must present a certificate. */}}
{{- define "tercet.clientCa" -}}
{{- $file := get (.Values.frontend.settings | default dict) "tls-client-ca" }}
{{- if ne (toString $file) "off" }}{{ $file }}{{ end }}
{{- end }}

{{/* The workers' StatefulSets, as YAML that maps each name to its zone. */}}
{{- define "tercet.workerSets" -}}
{{- if not (include "tercet.serve" .) }}
{{- range .Values.worker.zones | default (list "") }}
{{ list (include "tercet.name" $) "worker" . | compact | join "-" }}: {{ quote . }}
{{- end }}
{{- end }}
{{- end }}

{{- define "tercet.listenHost" -}}
{{ empty .Values.ipv4Only | ternary "[::]" "0.0.0.0" }}
{{- end }}

{{/* The job in rollout.yaml replaces the pods. The null removes the default of an installed StatefulSet. */}}
{{- define "tercet.updateStrategy" -}}
updateStrategy: {type: OnDelete, rollingUpdate: null}
{{- end }}

{{/* The fields that the pods of the chart's jobs share. */}}
{{- define "tercet.jobPod" -}}
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.frontend.nodeSelector }}
tolerations: {{ toJson .Values.frontend.tolerations }}
securityContext:
  runAsNonRoot: true
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{/* The variables with which commands such as `tercet status` reach a frontend over TLS. */}}
{{- define "tercet.commandTls" -}}
{{- if include "tercet.clientsTls" . }}
- {name: TERCET_CACERT, value: /etc/tercet/tls/tls.crt}
{{- end }}
{{- if .Values.tls.operatorSecret }}
- {name: TERCET_CERT, value: /etc/tercet/operator-tls/tls.crt}
- {name: TERCET_KEY, value: /etc/tercet/operator-tls/tls.key}
{{- end }}
{{- end }}

{{/* The templates below take a list of the root context and a role, "frontend" or "worker". */}}

{{- define "tercet.labels" -}}
app.kubernetes.io/name: tercet
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{- define "tercet.domain" -}}
{{ include "tercet.name" (first .) }}-{{ last . }}.{{ (first .).Release.Namespace }}.svc
{{- end }}

{{/* Ends in `volumes`, to which the caller may add. */}}
{{- define "tercet.pod" -}}
{{- $values := (first .).Values -}}
# Links to a service called tercet would be TERCET_… variables.
enableServiceLinks: false
automountServiceAccountToken: false
imagePullSecrets: {{ toJson $values.image.pullSecrets }}
tolerations: {{ toJson (get $values (last .)).tolerations }}
securityContext:
  runAsNonRoot: true
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include "tercet.labels" . | nindent 8 }}
  {{- if and $values.worker.zones (eq (last .) "frontend") }}
  - topologyKey: topology.kubernetes.io/zone
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels: {{- include "tercet.labels" . | nindent 8 }}
  {{- end }}
volumes:
  - {name: secrets, secret: {secretName: {{ include "tercet.secret" (first .) | quote }}}}
  {{- with include "tercet.clusterTls" (first .) }}
  - {name: cluster-tls, secret: {secretName: {{ quote . }}}}
  {{- end }}
{{- end }}

{{- define "tercet.image" -}}
{{- $values := (first .).Values }}
{{- $tag := (get $values (last .)).tag | default $values.image.tag | default (first .).Chart.AppVersion -}}
image: "{{ required "set image.repository to your image of Tercet" $values.image.repository }}:{{ $tag }}"
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
  {{- if and (eq (last .) "worker") (not $values.postgres.connections) }}
  # The sidecar's user, who alone may read the database's files. The worker has them written as they change.
  runAsUser: 999
  runAsGroup: 10001
  {{- end }}
{{- end }}

{{/* Ends in `volumeMounts`, to which the caller may add. */}}
{{- define "tercet.container" -}}
{{- $values := (first .).Values }}
{{- $own := get $values (last .) }}
{{- include "tercet.image" . }}
{{- if and $values.recovery (eq (last .) "worker") }}
# The container only waits for `tercet recover`, which comes in through `kubectl exec`.
command: [sh, -c, "trap exit TERM; sleep infinity & wait"]
{{- else }}
args:
  - {{ include "tercet.serve" (first .) | empty | ternary (last .) "serve" }}
  {{- range $key, $value := $own.settings }}
  - {{ printf "--%s=%s" $key (include "tercet.scalar" $value) | quote }}
  {{- end }}
{{- end }}
resources: {{ toJson $own.resources }}
volumeMounts:
  - {name: secrets, mountPath: /etc/tercet/secrets, readOnly: true}
  {{- if include "tercet.clusterTls" (first .) }}
  - {name: cluster-tls, mountPath: /etc/tercet/cluster-tls, readOnly: true}
  {{- end }}
{{- end }}

{{- define "tercet.env" -}}
- {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
{{- if include "tercet.serve" (first .) }}
# Unlike a variable, the file follows the Secret when the credentials are rotated.
- {name: TERCET_POSTGRES_FILE, value: {{ print "/etc/tercet/postgres/" ((first .).Values.serve.key | default "DATABASE_URL") | quote }}}
{{- else }}
- {name: TERCET_CLUSTER_ID, value: {{ include "tercet.name" (first .) }}}
- {name: TERCET_CLUSTER_SECRET_FILE, value: /etc/tercet/secrets/cluster-secret}
{{- end }}
{{- $resources := (get (first .).Values (last .)).resources | default dict }}
{{- if and ($resources.requests | default dict).memory (not ($resources.limits | default dict).memory) }}
# Without a limit, the process would size its caches for the whole node.
- {name: TERCET_MEMORY_BYTES, valueFrom: {resourceFieldRef: {resource: requests.memory}}}
{{- end }}
{{- if include "tercet.clusterTls" (first .) }}
- {name: TERCET_CLUSTER_TLS_CERT, value: /etc/tercet/cluster-tls/tls.crt}
- {name: TERCET_CLUSTER_TLS_KEY, value: /etc/tercet/cluster-tls/tls.key}
- {name: TERCET_CLUSTER_TLS_CA, value: /etc/tercet/cluster-tls/ca.crt}
{{- end }}
{{- end }}

{{/* A value as text. Helm by itself prints 1000000 as 1e+06. */}}
{{- define "tercet.scalar" -}}
{{ kindIs "string" . | ternary . (toJson .) }}
{{- end }}
