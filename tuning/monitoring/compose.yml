# Prometheus and Grafana for a node on this host:
#
#   ringlane --admin 127.0.0.1:9150
#   docker compose -f tuning/monitoring/compose.yml up
#
# The dashboard is then at http://127.0.0.1:3000/d/ringlane; Grafana's first login is admin, admin. Both use the
# network of the host, so that the admin port need not listen beyond loopback, and neither do they.
name: ringlane-monitoring

services:
  prometheus:
    image: prom/prometheus:v3.5.0
    network_mode: host
    command:
      - --config.file=/etc/prometheus/prometheus.yml
      - --storage.tsdb.path=/prometheus
      - --web.listen-address=127.0.0.1:9090
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./rules.yml:/etc/prometheus/rules.yml:ro
      - prometheus:/prometheus

  grafana:
    image: grafana/grafana:12.1.0
    network_mode: host
    environment:
      GF_SERVER_HTTP_ADDR: 127.0.0.1
    volumes:
      - ./grafana-datasource.yml:/etc/grafana/provisioning/datasources/ringlane.yml:ro
      - ./grafana-dashboards.yml:/etc/grafana/provisioning/dashboards/ringlane.yml:ro
      - ./dashboard.json:/etc/grafana/dashboards/ringlane.json:ro
      - grafana:/var/lib/grafana

volumes:
  prometheus:
  grafana:
