{{- $name := include "zkd.name" . -}}
{{- $staticReplicas := include "zkd.staticReplicas" . | int -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "zkd.metadata" . | nindent 2 }}
  {{- with $staticReplicas }}
  annotations: {zkd/static-replicas: {{ quote . }}}
  {{- end }}
spec:
  {{- if $staticReplicas }}
  # The static servers find a replaced pod only through DNS, which may be cached for 30 s.
  minReadySeconds: 35
  {{- end }}
  serviceName: {{ $name }}-servers
  # The leader adds and removes members to match this number.
  replicas: {{ .Values.replicas }}
  # {{ $name }}-1 is server.1
  ordinals: {start: 1}
  # OrderedReady would deadlock after a full stop, because a pod is not ready without a quorum.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{ include "zkd.selector" . }}
  template:
    metadata:
      labels:
        {{- include "zkd.labels" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      annotations:
        checksum/config: {{ include "zkd.config" . | sha256sum | quote }}
        {{- if .Values.metrics.enabled }}
        prometheus.io/scrape: "true"
        prometheus.io/port: "7000"
        {{- end }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      serviceAccountName: {{ quote $name }}
      enableServiceLinks: false
      # A deleted pod keeps running while the quorum needs it, which is usually a few seconds.
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- if eq .Values.antiAffinity "required" }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{ include "zkd.selector" . }}
      {{- else if eq .Values.antiAffinity "preferred" }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{ include "zkd.selector" . }}
      {{- end }}
      {{- range $key, $value := pick .Values "nodeSelector" "tolerations" "topologySpreadConstraints" "priorityClassName" }}
      {{- if $value }}
      {{- dict $key $value | toYaml | nindent 6 }}
      {{- end }}
      {{- end }}
      {{- with .Values.image.pullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: zkd
          image: {{ printf "%s:%s" .Values.image.repository (include "zkd.tag" .) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [zkd, serve, --kubernetes, {{ quote $name }}]
          ports:
            {{- range $portName, $port := include "zkd.clientPorts" . | fromYaml }}
            - {name: {{ $portName }}, containerPort: {{ $port }}}
            {{- end }}
            - {name: quorum, containerPort: 2888}
            - {name: election, containerPort: 3888}
            - {name: probes, containerPort: 2180}
            {{- if .Values.metrics.enabled }}
            - {name: metrics, containerPort: 7000}
            {{- end }}
          env:
            - {name: ZOO_CONF_DIR, value: /conf}
            - name: ZOO_MY_ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            {{- with .Values.extraEnv }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          # A server may wait for the ensemble, or load its data, for any length of time.
          startupProbe:
            httpGet: {path: /live, port: probes}
            periodSeconds: 1
            failureThreshold: 1000000
          # Ready means serving as a voter. An election is too short to make a pod unready.
          readinessProbe:
            httpGet: {path: /ready, port: probes}
            periodSeconds: 1
            failureThreshold: 5
          # A server that waits for a quorum is healthy. Restarting it would only delay the election.
          livenessProbe:
            httpGet: {path: /live, port: probes}
            periodSeconds: 10
            timeoutSeconds: 2
            failureThreshold: 6
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: data, mountPath: /datalog, subPath: datalog}
            - {name: config, mountPath: /conf, readOnly: true}
            {{- range $side, $tls := .Values.tls }}
            {{- if $tls.secretName }}
            - {name: tls-{{ $side }}, mountPath: /tls/{{ $side }}, readOnly: true}
            {{- end }}
            {{- end }}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap: {name: {{ quote $name }}}
        {{- range $side, $tls := .Values.tls }}
        {{- if $tls.secretName }}
        - name: tls-{{ $side }}
          secret: {secretName: {{ quote $tls.secretName }}}
        {{- end }}
        {{- end }}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ .Values.storage.size }}}
