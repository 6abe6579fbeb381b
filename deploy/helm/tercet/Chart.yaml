apiVersion: v2
name: tercet
description: A distributed, fault-tolerant key-value store with the Redis protocol and REST
version: 0.8.0
appVersion: 0.8.0
# For sidecar containers.
kubeVersion: ">=1.29.0-0"
