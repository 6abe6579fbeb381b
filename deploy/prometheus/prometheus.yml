# Scrapes two controllers and four workers under the names that deploy/compose.yaml gives them.
# This directory belongs at /etc/prometheus.
global:
  scrape_interval: 15s
  scrape_timeout: 10s
  evaluation_interval: 15s

rule_files:
  - rules/*.yml

scrape_configs:
  - job_name: tercet-frontend
    # The controller's password, as for every REST client. Without a password, take these two lines out.
    authorization:
      credentials_file: /run/secrets/tercet_password
    static_configs:
      - targets: [kv-controller:8080, kv-controller2:8080]
        labels: { cluster: tercet }

  - job_name: tercet-worker
    static_configs:
      - targets: [w1:9380, w2:9380, w3:9380, w4:9380]
        labels: { cluster: tercet }

  - job_name: prometheus
    static_configs:
      - targets: [localhost:9090]

# To be told, name an Alertmanager here:
# alerting:
#   alertmanagers:
#     - static_configs:
#         - targets: [alertmanager:9093]
