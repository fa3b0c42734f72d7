# The set-up `cache`: one copy of each key, evicted when memory is full, and nothing on disk.
#   helm install cache tuning/helm -f tuning/helm/values-cache.yaml
settings:
  replicas: 1
  write-quorum: 1
  read-quorum: 1
