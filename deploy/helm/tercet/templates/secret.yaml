{{- if not .Values.existingSecret }}
{{- $present := (lookup "v1" "Secret" .Release.Namespace (include "tercet.secret" .)).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ include "tercet.secret" . }}
  annotations:
    # Like the volumes, it outlives the release.
    helm.sh/resource-policy: keep
data:
  {{- range list "password" "cluster-secret" }}
  {{ . }}: {{ get $present . | default (randAlphaNum 43 | b64enc) | quote }}
  {{- end }}
{{- end }}
