apiVersion: v2
name: zkd
description: A ZooKeeper ensemble of zkd servers that is resized while it serves
type: application
version: 0.11.0
appVersion: 0.11.0
# For ordinals that start at 1 and the pod-index label.
kubeVersion: ">=1.28.0-0"
