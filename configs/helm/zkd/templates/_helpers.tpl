{{- define "zkd.name" -}}
{{- $name := .Values.name | default .Release.Name -}}
{{- if and (not .Values.name) (contains "/charts/" .Template.BasePath) -}}
{{- $name = include "zkd.subchartName" . -}}
{{- end -}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,50}[a-z0-9])?$" $name) -}}
{{- fail (printf "invalid name %q: expected at most 52 lower-case letters, digits and hyphens, starting with a letter; set the value `name`" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{/* The default name of a subchart. The release's name belongs to the parent, but an existing
ensemble must keep it, or it would start again on empty volumes. Only the cluster shows which applies. */}}
{{- define "zkd.subchartName" -}}
{{- $own := printf "%s-%s" .Release.Name (lower .Chart.Name) -}}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace .Release.Name -}}
{{- $claim := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-1" .Release.Name) -}}
{{- if or (eq (dig "metadata" "labels" "app.kubernetes.io/name" "" $set) "zkd") (dig "metadata" "annotations" "zkd/volume" "" $claim) -}}
{{- .Release.Name -}}
{{- else if lookup "v1" "ServiceAccount" .Release.Namespace "default" -}}
{{- $own -}}
{{- else -}}
{{- fail (printf "set %s.name, because the namespace cannot be inspected: to the name of the existing StatefulSet if there is one, otherwise for example to %s" .Chart.Name $own) -}}
{{- end -}}
{{- end }}

{{/* The image tag. Helm reads a number in a values file as a float. */}}
{{- define "zkd.tag" -}}
{{- $tag := .Values.image.tag | default .Chart.AppVersion -}}
{{- if not (kindIs "float64" $tag) -}}
{{- $tag -}}
{{- else if lt $tag 1e15 -}}
{{- int64 $tag -}}
{{- else -}}
{{- fail "image.tag has too many digits for a number; put it in quotes" -}}
{{- end -}}
{{- end }}

{{/* Copies the map `from` into `into`. `--set config.a.b=1` makes a nested map, which stands for the
key a.b and overrides it. */}}
{{- define "zkd.flatten" -}}
{{- range $key, $value := .from -}}
{{- if not (kindIs "map" $value) -}}
{{- $_ := set $.into (print $.prefix $key) $value -}}
{{- end -}}
{{- end -}}
{{- range $key, $value := .from -}}
{{- if kindIs "map" $value -}}
{{- include "zkd.flatten" (dict "from" $value "into" $.into "prefix" (print $.prefix $key ".")) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{- define "zkd.labels" -}}
app: {{ include "zkd.name" . | quote }}
app.kubernetes.io/name: zkd
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "zkd.metadata" -}}
name: {{ include "zkd.name" . | quote }}
labels:
  {{- include "zkd.labels" . | nindent 2 }}
{{- end }}

{{- define "zkd.selector" -}}
{app: {{ include "zkd.name" . | quote }}}
{{- end }}

{{/* The ids of all servers that may ever exist. Nothing in a pod's template depends on `replicas`,
so that a resize restarts no pod. */}}
{{- define "zkd.ids" -}}
1 2 3 4 5 6 7 8 9
{{- end }}

{{/* The ports for clients, as a map from name to number. */}}
{{- define "zkd.clientPorts" -}}
{{- if .Values.tls.client.allowPlaintext }}
client: 2181
{{- else if not .Values.tls.client.secretName }}
{{- fail "tls.client.allowPlaintext=false leaves no client port: set tls.client.secretName" }}
{{- end }}
{{- if .Values.tls.client.secretName }}
client-tls: 2281
{{- end }}
{{- end }}

{{- define "zkd.config" -}}
{{- $name := include "zkd.name" . -}}
{{- $settings := dict "dataDir" "/data" "dataLogDir" "/datalog" "quorumListenOnAllIPs" true "reconfigEnabled" true -}}
{{- $config := dict -}}
{{- include "zkd.flatten" (dict "from" .Values.config "into" $config "prefix" "") -}}
{{- range $key, $_ := $config -}}
{{- if or (hasKey $settings $key) (regexMatch "^(server\\.|group\\.|weight\\.|dynamicConfigFile$|clientPort$|secureClientPort$)" $key) -}}
{{- fail (printf "config.%s is set by the chart; remove it" $key) -}}
{{- end -}}
{{- end -}}
{{- if .Values.tls.client.allowPlaintext -}}
{{- $_ := set $settings "clientPort" 2181 -}}
{{- end -}}
{{- if .Values.tls.client.secretName -}}
{{- $_ := set $settings "secureClientPort" 2281 -}}
{{- $_ := set $settings "ssl.keyStore.location" "/tls/client/tls.crt" -}}
{{- $_ := set $settings "ssl.clientAuth" .Values.tls.client.clientAuth -}}
{{- if ne .Values.tls.client.clientAuth "none" -}}
{{- $_ := set $settings "ssl.trustStore.location" "/tls/client/ca.crt" -}}
{{- end -}}
{{- end -}}
{{- if .Values.tls.quorum.secretName -}}
{{- $_ := set $settings "sslQuorum" true -}}
{{- $_ := set $settings "ssl.quorum.keyStore.location" "/tls/quorum/tls.crt" -}}
{{- $_ := set $settings "ssl.quorum.trustStore.location" "/tls/quorum/ca.crt" -}}
{{- end -}}
{{- if .Values.metrics.enabled -}}
{{- $_ := set $settings "metricsProvider.className" "org.apache.zookeeper.metrics.prometheus.PrometheusMetricsProvider" -}}
{{- end -}}
{{- range $key, $value := $config -}}
{{- /* YAML reads yes and no as booleans, and these settings understand only the words. */ -}}
{{- if and (kindIs "bool" $value) (has (trimPrefix "zookeeper." $key) (list "forceSync" "leaderServes" "skipACL")) -}}
{{- $value = ternary "yes" "no" $value -}}
{{- end -}}
{{- $_ := set $settings $key $value -}}
{{- end -}}
{{- range $key, $value := $settings -}}
{{ $key }}={{ ternary $value (toJson $value) (kindIs "string" $value) }}
{{ end -}}
# The addresses of all pods that may exist. The members are in /zookeeper/config.
{{- range splitList " " (include "zkd.ids" .) }}
server.{{ . }}={{ $name }}-{{ . }}.{{ $name }}-servers:2888:3888
{{- end }}
{{- end }}

{{/* The size of the static ensemble that this release takes over, or 0. Pod 1 is the last one that
a rolling update replaces. */}}
{{- define "zkd.staticReplicas" -}}
{{- $count := int .Values.staticReplicas -}}
{{- $pod := lookup "v1" "Pod" .Release.Namespace (printf "%s-1" (include "zkd.name" .)) -}}
{{- range dig "spec" "containers" list $pod -}}
{{- range .env -}}
{{- if and (eq .name "ZOO_SERVERS") .value -}}
{{- $count = len (regexFindAll "server\\.[0-9]+=" .value -1) -}}
{{- if ne $count (int $.Values.replicas) -}}
{{- fail (printf "a static ensemble of %d servers is running: take it over with replicas=%d, and resize it afterwards" $count $count) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $count -}}
{{- end }}
