# See docs/operate/kubernetes.md.

# Number of servers, 1 to 9. It may change by any step. 0 stops the ensemble and keeps its data.
replicas: 3

# Name of the StatefulSet and of the clients' Service. Default: the name of the release or, as a
# subchart, RELEASE-zkd.
name: ""

image:
  repository: zkd
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# Each server's volume. Kubernetes does not allow changing these values after the install.
storage:
  size: 10Gi
  # Default: the cluster's default class.
  className: ""

resources:
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 1Gi}

# Settings of zoo.cfg. They override those that the chart derives from the values below.
config:
  tickTime: 2000
  initLimit: 10
  syncLimit: 2
  autopurge.purgeInterval: 1
  4lw.commands.whitelist: srvr,mntr,ruok

# Each secret has the keys tls.crt, tls.key and ca.crt, as cert-manager creates them.
tls:
  client:
    # Opens port 2281 for TLS clients.
    secretName: ""
    # Whether clients must present a certificate: need, want or none.
    clientAuth: need
    # false closes the plaintext port 2181.
    allowPlaintext: true
  quorum:
    # Makes the servers use TLS with each other.
    secretName: ""

metrics:
  # Serves Prometheus metrics on port 7000.
  enabled: false
  podMonitor:
    # Creates a PodMonitor for the Prometheus operator.
    enabled: false
    labels: {}

disruptionBudget:
  enabled: true
  maxUnavailable: 1

# Whether the servers run on different nodes: preferred, required or none.
antiAffinity: preferred

networkPolicy:
  # Allows only the ensemble's own pods to connect to the quorum, election and probe ports.
  enabled: true
  # Further ports that every pod may connect to, such as that of the admin server.
  extraPorts: []

# A deleted pod keeps running for up to this long while the quorum needs it.
terminationGracePeriodSeconds: 300

# Size of the static ensemble that this release takes over. Helm detects it from the running pods;
# set it if they are gone, or if the chart is rendered without access to the cluster.
staticReplicas: 0

# These two satisfy the `restricted` pod security profile.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
topologySpreadConstraints: []
priorityClassName: ""
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
