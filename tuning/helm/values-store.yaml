# The set-up `store`: one leader and two followers, which behave like one Redis server.
#   helm install store tuning/helm -f tuning/helm/values-store.yaml
settings:
  # It cannot be added or removed once there is data.
  pinned-databases: all
  eviction: none
  fsync: always
persistence:
  enabled: true
  writeAheadLog: true
