"""What `bench pipelines` and `bench busy-cores` share: workloads, machines and the baseline."""
