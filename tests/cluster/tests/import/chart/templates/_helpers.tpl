{{/* Meets the Pod Security level "restricted". */}}
{{- define "security" -}}
securityContext: { runAsUser: 999, runAsGroup: 999, runAsNonRoot: true, allowPrivilegeEscalation: false, capabilities: { drop: [ALL] }, seccompProfile: { type: RuntimeDefault } }
{{- end }}

{{- define "idle" -}}
name: main, image: "busybox:1.37", command: [sh, -c, "trap exit TERM; sleep 9999 & wait"], {{ include "security" . }}
{{- end }}
