apiVersion: v2
name: graven
description: A cluster of Graven, a key-value store that speaks etcd's v3 API
type: application
version: 0.8.0
# The tag of the image.
appVersion: 3.7.1-graven.0.8.0
kubeVersion: ">=1.27.0-0"
keywords: [etcd, key-value, raft]
