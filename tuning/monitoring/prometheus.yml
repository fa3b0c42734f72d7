global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [rules.yml]

scrape_configs:
  # The --admin address of each node. Nodes with --auth-file need `basic_auth`: see docs/security.md.
  - job_name: ringlane
    # For dashboards that were made for memcached_exporter or redis_exporter:
    # params: {aliases: ["memcached,redis"]}
    static_configs:
      - targets: ["127.0.0.1:9150"]
