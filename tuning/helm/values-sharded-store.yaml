# The set-up `sharded-store`: groups of keys, each with three copies. Every pod beyond three adds capacity.
#   helm install store tuning/helm -f tuning/helm/values-sharded-store.yaml
replicaCount: 5
settings:
  eviction: none
  fsync: always
persistence:
  enabled: true
  writeAheadLog: true
