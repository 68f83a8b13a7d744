# Settings for a shared Kubernetes cluster:
#   rayflow cluster render --gpus 16 --config mine.yaml --set @shared-cluster.yaml --patch patches.yaml
namespace: ml-team
image: registry.example.com/rayflow:0.8.0-gpu
image_pull_secrets: [registry-login]
queue: ml-team
queue_priority_class: nightly
priority_class: batch-low
labels: {team: alignment, cost-center: "4711"}
annotations: {sidecar.istio.io/inject: "false"}
tolerations: ["dedicated=ml:NoSchedule"]
deadline: 6h
ephemeral_storage: 200Gi
env: {HTTPS_PROXY: "http://proxy.example.com:3128"}
secret_env: {HF_TOKEN: huggingface/token}
metrics_namespace: monitoring
