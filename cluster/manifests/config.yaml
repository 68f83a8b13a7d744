# compute.yaml for the pods. Apply it again after a change; a running job keeps its settings.
# Rendered by `rayflow cluster render` for: sampler 2 x 8 GPUs, reward 1 x 4 GPUs, trainer 1 x 8 GPUs.
apiVersion: v1
kind: ConfigMap
metadata:
  name: rayflow-compute
  labels:
    rayflow-cluster: rayflow
data:
  compute.yaml: |
    # Overrides that run any configuration on this cluster:
    #   rayflow run CONFIG --set @compute.yaml          (add --dry-run first, to check that every stage fits)
    # The cluster's pods see this file as /etc/rayflow/compute.yaml.
    # Rendered by `rayflow cluster render` for: sampler 2 x 8 GPUs, reward 1 x 4 GPUs, trainer 1 x 8 GPUs.
    runs_dir: /shared/runs
    compute:
      runner: ray
      address: auto
      shard_size: 64
      sample:
        num_workers: 16
        num_cpus: 4.0
        num_gpus: 1
        resources:
          sampler: 1
        in_flight: 4
      score:
        num_workers: 4
        num_cpus: 4.0
        num_gpus: 1
        resources:
          reward: 1
      label:
        num_workers: 1
        num_cpus: 4.0
        num_gpus: 1
        resources:
          reward: 1
      reference:
        num_workers: 8
        num_cpus: 4.0
        num_gpus: 1
        resources:
          trainer: 1
      train:
        num_workers: 8
        num_cpus: 4.0
        num_gpus: 1
        resources:
          trainer: 1
      evaluate_on_trainers: true
      nodes:
      - name: head
        count: 1
        num_cpus: 8
      - name: sampler
        count: 2
        num_cpus: 64
        num_gpus: 8
        memory_gib: 512
        resources:
          sampler: 8
      - name: reward
        count: 1
        num_cpus: 32
        num_gpus: 4
        memory_gib: 256
        resources:
          reward: 4
      - name: trainer
        count: 1
        num_cpus: 64
        num_gpus: 8
        memory_gib: 512
        resources:
          trainer: 8
