# Prometheus configuration for the cluster in configs/three-machines. Put alerts.yml in the same folder as this file.
rule_files: [alerts.yml]

scrape_configs:
  # Use one job per cluster. The job's name must begin with "holdfast".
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

# Where alerts are sent. Without this section, alerts appear only on Prometheus's page /alerts.
#alerting:
#  alertmanagers:
#    - static_configs:
#        - targets: [localhost:9093]
