apiVersion: 1
providers:
  - {name: Ringlane, type: file, options: {path: /etc/grafana/dashboards}}
