scrape_configs:
  - job_name: rung
    scrape_interval: 15s
    static_configs:
      # The private address of each node.
      - targets: ["10.0.0.1:7401", "10.0.0.2:7401", "10.0.0.3:7401"]
