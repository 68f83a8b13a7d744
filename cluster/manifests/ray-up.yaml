# The same cluster without Kubernetes, on AWS (H100). First set ami (Ubuntu with Docker and NVIDIA's driver 580
# or newer) and nfs (its root writable by user 1000), and create the token that is copied to every node.
#   ray get-auth-token --generate
#   ray up ray-up.yaml
#   ray rsync-up ray-up.yaml compute.yaml /opt/rayflow/compute.yaml
#   ray exec ray-up.yaml "env -C /opt/rayflow rayflow run jobs/configs/quickstart.yaml --set @compute.yaml"
# `ray dashboard ray-up.yaml` forwards the dashboard and the job server through SSH; no other port is open.
# Your own configuration, its code, and variables such as HF_TOKEN are not copied: send them with a job
# (rayflow submit CONFIG --set @compute.yaml --env HF_TOKEN).
# Multi-node training uses TCP, unless the trainers' node_config names EFA interfaces (NetworkInterfaces,
# with a subnet and a security group of yours), which the containers then use; on Kubernetes set rdma.
# Rendered by `rayflow cluster render` for: sampler 2 x 8 GPUs, reward 1 x 4 GPUs, trainer 1 x 8 GPUs.
cluster_name: rayflow
max_workers: 4
idle_timeout_minutes: 5
provider:
  type: aws
  region: us-west-2
  cache_stopped_nodes: false
auth:
  ssh_user: ubuntu
docker:
  image: registry.example.com/rayflow:0.8.0-gpu
  container_name: rayflow
  run_options:
  - --shm-size=16g
  - --volume /shared:/shared
  - --env NVIDIA_VISIBLE_DEVICES=all
  - --env RAY_AUTH_MODE=token
  - --env RAY_USAGE_STATS_ENABLED=0
  - --env AWS_REGION=us-west-2
  - --env AWS_DEFAULT_REGION=us-west-2
  - --env HF_HOME=/shared/huggingface
  - --env VLLM_CACHE_ROOT=/shared/vllm
  - --env TRITON_CACHE_DIR=/shared/triton
  worker_run_options:
  - --ulimit memlock=-1
  - $(test -d /dev/infiniband && echo --device=/dev/infiniband)
file_mounts:
  /home/rayflow/.ray/auth_token: ~/.ray/auth_token
initialization_commands:
- sudo apt-get install --yes nfs-common
- sudo mkdir -p /shared
- mountpoint -q /shared || sudo mount -t nfs4 -o nfsvers=4.1,hard fs-00000000.efs.us-west-2.amazonaws.com:/ /shared
head_node_type: head
available_node_types:
  head:
    min_workers: 0
    max_workers: 0
    resources:
      CPU: 8
    node_config:
      InstanceType: m7i.4xlarge
      ImageId: ami-00000000000000000
      BlockDeviceMappings:
      - DeviceName: /dev/sda1
        Ebs:
          VolumeSize: 500
          VolumeType: gp3
  sampler:
    min_workers: 0
    max_workers: 2
    resources:
      CPU: 192
      GPU: 8
      sampler: 8
    node_config:
      InstanceType: p5.48xlarge
      ImageId: ami-00000000000000000
      BlockDeviceMappings:
      - DeviceName: /dev/sda1
        Ebs:
          VolumeSize: 500
          VolumeType: gp3
    idle_timeout_s: 60
  reward:
    min_workers: 0
    max_workers: 1
    resources:
      CPU: 192
      GPU: 8
      reward: 8
    node_config:
      InstanceType: p5.48xlarge
      ImageId: ami-00000000000000000
      BlockDeviceMappings:
      - DeviceName: /dev/sda1
        Ebs:
          VolumeSize: 500
          VolumeType: gp3
    idle_timeout_s: 60
  trainer:
    min_workers: 0
    max_workers: 1
    resources:
      CPU: 192
      GPU: 8
      trainer: 8
    node_config:
      InstanceType: p5.48xlarge
      ImageId: ami-00000000000000000
      BlockDeviceMappings:
      - DeviceName: /dev/sda1
        Ebs:
          VolumeSize: 500
          VolumeType: gp3
head_start_ray_commands:
- ray stop
- ulimit -n 65536; ray start --head --port=6379 --dashboard-host=127.0.0.1 --num-cpus=8 --autoscaling-config=~/ray_bootstrap_config.yaml
worker_start_ray_commands:
- ray stop
- ulimit -n 65536; ray start --address=$RAY_HEAD_IP:6379
