apiVersion: v2
name: ringlane
description: A replicated in-memory cache for Redis and memcached clients
type: application
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.25.0-0"
