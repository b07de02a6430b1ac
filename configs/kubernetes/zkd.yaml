# An ensemble of three: kubectl apply -f configs/kubernetes/zkd.yaml
# Clients connect to zkd:2181. Build the image from configs/container/Dockerfile, and put its name below.
# Requires Kubernetes 1.28, for ordinals that start at 1.
# For another size, set replicas and ZOO_SERVERS before the first apply. Resize a running ensemble by
# ONE server per apply, and wait for `kubectl rollout status` in between: a larger step can elect two
# leaders and lose writes. From 1 to 2, delete pod zkd-1 by hand, because zkd-2 is not ready before
# that. See "Resizing a static ensemble" in docs/operate/membership.md.
apiVersion: v1
kind: Service
metadata:
  name: zkd
  labels: {app: zkd}
spec:
  selector: {app: zkd}
  ports:
    - {name: client, port: 2181}
---
# DNS names for server-to-server traffic. They must resolve before the pods are ready, because readiness needs a quorum.
apiVersion: v1
kind: Service
metadata:
  name: zkd-servers
  labels: {app: zkd}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app: zkd}
  ports:
    - {name: quorum, port: 2888}
    - {name: election, port: 3888}
---
# Prevents node drains from breaking the quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: zkd
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: zkd}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: zkd
  labels: {app: zkd}
spec:
  serviceName: zkd-servers
  replicas: 3
  # zkd-1 is server.1
  ordinals: {start: 1}
  # OrderedReady would deadlock, because the first pod is not ready until a second one runs.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: zkd}
  template:
    metadata:
      labels: {app: zkd}
    spec:
      # On SIGTERM, zkd finishes the requests in flight, which takes well under a second.
      terminationGracePeriodSeconds: 30
      securityContext: {runAsUser: 1000, runAsGroup: 1000, fsGroup: 1000, runAsNonRoot: true}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app: zkd}
      containers:
        - name: zkd
          image: zkd
          ports:
            - {name: client, containerPort: 2181}
            - {name: quorum, containerPort: 2888}
            - {name: election, containerPort: 3888}
          env:
            - name: ZOO_MY_ID
              valueFrom:
                fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}
            - name: ZOO_SERVERS
              value: >-
                server.1=zkd-1.zkd-servers:2888:3888;2181
                server.2=zkd-2.zkd-servers:2888:3888;2181
                server.3=zkd-3.zkd-servers:2888:3888;2181
            # The pod's own name may not resolve yet at startup, so listen on all addresses.
            - name: ZOO_CFG_EXTRA
              value: quorumListenOnAllIPs=true
            - {name: ZOO_AUTOPURGE_PURGEINTERVAL, value: "1"}
            - {name: ZOO_4LW_COMMANDS_WHITELIST, value: "srvr,mntr,ruok"}
          # Route clients only to servers that are serving.
          readinessProbe:
            exec: {command: [zkd, status, "2181", --timeout, 2s]}
            periodSeconds: 5
            timeoutSeconds: 3
          # A server that waits for a quorum is healthy. Restarting it would only delay the election.
          livenessProbe:
            tcpSocket: {port: client}
            initialDelaySeconds: 30
            periodSeconds: 10
            failureThreshold: 6
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: data, mountPath: /datalog, subPath: datalog}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 10Gi}
