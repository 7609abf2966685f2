# Prometheus for the cluster of configs/three-machines. alerts.yml lies beside this file.
rule_files: [alerts.yml]

scrape_configs:
  # One job for each cluster; its name begins with "holdfast".
  - job_name: holdfast
    scrape_interval: 5s
    static_configs:
      - targets:
          - 192.0.2.11:9000
          - 192.0.2.11:9001
          - 192.0.2.12:9000
          - 192.0.2.12:9001
          - 192.0.2.13:9000
          - 192.0.2.13:9001

# Who is told. Without it, alerts only show on Prometheus's page /alerts.
#alerting:
#  alertmanagers:
#    - static_configs:
#        - targets: [localhost:9093]
