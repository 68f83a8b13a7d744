# A long-running cluster (KubeRay 1.6 or newer). First apply storage.yaml, config.yaml, network-policy.yaml, and
#   kubectl create secret generic rayflow-auth --from-literal=auth_token="$(openssl rand -hex 32)"
#   kubectl create secret generic rayflow-env --from-literal=HF_TOKEN=...      (if models or rewards need one)
# GPU nodes autoscale with the work, and are released when idle. They need NVIDIA driver 580 or newer, because the image
# is built for CUDA 13. No port is exposed. To reach the dashboard:
#   kubectl port-forward service/rayflow-head-svc 8265
# GCS fault tolerance needs a Redis (--set redis_address=redis:6379, password in the Secret rayflow-redis). Without it
# a lost head ends the running job. The same command resumes it from the committed shards and checkpoints.
# Rendered by `rayflow cluster render` for: sampler 2 x 8 GPUs, reward 1 x 4 GPUs, trainer 1 x 8 GPUs.
apiVersion: ray.io/v1
kind: RayCluster
metadata:
  name: rayflow
  labels:
    rayflow-cluster: rayflow
spec:
  rayVersion: 2.60.0
  authOptions:
    mode: token
    secretName: rayflow-auth
  enableInTreeAutoscaling: true
  autoscalerOptions:
    version: v2
    idleTimeoutSeconds: 300
    resources:
      limits:
        cpu: '1'
        memory: 1Gi
      requests:
        cpu: 500m
        memory: 1Gi
    securityContext:
      allowPrivilegeEscalation: false
      capabilities:
        drop:
        - ALL
  headGroupSpec:
    serviceType: ClusterIP
    enableIngress: false
    rayStartParams:
      num-cpus: '8'
      object-store-memory: '4294967296'
    template:
      metadata:
        labels:
          rayflow-cluster: rayflow
          rayflow-role: head
      spec:
        terminationGracePeriodSeconds: 60
        securityContext:
          runAsNonRoot: true
          runAsUser: 1000
          runAsGroup: 1000
          fsGroup: 1000
          fsGroupChangePolicy: OnRootMismatch
          seccompProfile:
            type: RuntimeDefault
        containers:
        - name: ray-head
          image: registry.example.com/rayflow:0.8.0-gpu
          env:
          - name: HF_HOME
            value: /shared/huggingface
          - name: RAY_USAGE_STATS_ENABLED
            value: '0'
          envFrom:
          - secretRef:
              name: rayflow-env
              optional: true
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
          volumeMounts:
          - name: shared
            mountPath: /shared
          - name: compute
            mountPath: /etc/rayflow
            readOnly: true
          - name: shm
            mountPath: /dev/shm
          ports:
          - name: gcs-server
            containerPort: 6379
          - name: dashboard
            containerPort: 8265
          - name: client
            containerPort: 10001
          resources:
            limits:
              cpu: '16'
              memory: 32Gi
            requests:
              cpu: '16'
              memory: 32Gi
        volumes:
        - name: shared
          persistentVolumeClaim:
            claimName: rayflow-shared
        - name: compute
          configMap:
            name: rayflow-compute
        - name: shm
          emptyDir:
            medium: Memory
            sizeLimit: 16Gi
  workerGroupSpecs:
  - groupName: sampler
    replicas: 0
    minReplicas: 0
    maxReplicas: 2
    rayStartParams:
      object-store-memory: '4294967296'
    template:
      metadata:
        labels:
          rayflow-cluster: rayflow
          rayflow-role: sampler
      spec:
        terminationGracePeriodSeconds: 60
        securityContext:
          runAsNonRoot: true
          runAsUser: 1000
          runAsGroup: 1000
          fsGroup: 1000
          fsGroupChangePolicy: OnRootMismatch
          seccompProfile:
            type: RuntimeDefault
        containers:
        - name: ray-worker
          image: registry.example.com/rayflow:0.8.0-gpu
          env:
          - name: HF_HOME
            value: /shared/huggingface
          - name: RAY_USAGE_STATS_ENABLED
            value: '0'
          - name: VLLM_CACHE_ROOT
            value: /shared/vllm
          - name: TRITON_CACHE_DIR
            value: /shared/triton
          envFrom:
          - secretRef:
              name: rayflow-env
              optional: true
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
          volumeMounts:
          - name: shared
            mountPath: /shared
          - name: compute
            mountPath: /etc/rayflow
            readOnly: true
          - name: shm
            mountPath: /dev/shm
          resources:
            limits:
              cpu: '64'
              memory: 512Gi
              nvidia.com/gpu: '8'
            requests:
              cpu: '64'
              memory: 512Gi
              nvidia.com/gpu: '8'
        volumes:
        - name: shared
          persistentVolumeClaim:
            claimName: rayflow-shared
        - name: compute
          configMap:
            name: rayflow-compute
        - name: shm
          emptyDir:
            medium: Memory
            sizeLimit: 16Gi
        restartPolicy: Never
        automountServiceAccountToken: false
        tolerations:
        - key: nvidia.com/gpu
          operator: Exists
          effect: NoSchedule
    resources:
      sampler: '8'
    idleTimeoutSeconds: 60
  - groupName: reward
    replicas: 0
    minReplicas: 0
    maxReplicas: 1
    rayStartParams:
      object-store-memory: '4294967296'
    template:
      metadata:
        labels:
          rayflow-cluster: rayflow
          rayflow-role: reward
      spec:
        terminationGracePeriodSeconds: 60
        securityContext:
          runAsNonRoot: true
          runAsUser: 1000
          runAsGroup: 1000
          fsGroup: 1000
          fsGroupChangePolicy: OnRootMismatch
          seccompProfile:
            type: RuntimeDefault
        containers:
        - name: ray-worker
          image: registry.example.com/rayflow:0.8.0-gpu
          env:
          - name: HF_HOME
            value: /shared/huggingface
          - name: RAY_USAGE_STATS_ENABLED
            value: '0'
          - name: VLLM_CACHE_ROOT
            value: /shared/vllm
          - name: TRITON_CACHE_DIR
            value: /shared/triton
          envFrom:
          - secretRef:
              name: rayflow-env
              optional: true
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
          volumeMounts:
          - name: shared
            mountPath: /shared
          - name: compute
            mountPath: /etc/rayflow
            readOnly: true
          - name: shm
            mountPath: /dev/shm
          resources:
            limits:
              cpu: '32'
              memory: 256Gi
              nvidia.com/gpu: '4'
            requests:
              cpu: '32'
              memory: 256Gi
              nvidia.com/gpu: '4'
        volumes:
        - name: shared
          persistentVolumeClaim:
            claimName: rayflow-shared
        - name: compute
          configMap:
            name: rayflow-compute
        - name: shm
          emptyDir:
            medium: Memory
            sizeLimit: 16Gi
        restartPolicy: Never
        automountServiceAccountToken: false
        tolerations:
        - key: nvidia.com/gpu
          operator: Exists
          effect: NoSchedule
    resources:
      reward: '4'
    idleTimeoutSeconds: 60
  - groupName: trainer
    replicas: 0
    minReplicas: 0
    maxReplicas: 1
    rayStartParams:
      object-store-memory: '4294967296'
    template:
      metadata:
        labels:
          rayflow-cluster: rayflow
          rayflow-role: trainer
      spec:
        terminationGracePeriodSeconds: 60
        securityContext:
          runAsNonRoot: true
          runAsUser: 1000
          runAsGroup: 1000
          fsGroup: 1000
          fsGroupChangePolicy: OnRootMismatch
          seccompProfile:
            type: RuntimeDefault
        containers:
        - name: ray-worker
          image: registry.example.com/rayflow:0.8.0-gpu
          env:
          - name: HF_HOME
            value: /shared/huggingface
          - name: RAY_USAGE_STATS_ENABLED
            value: '0'
          - name: VLLM_CACHE_ROOT
            value: /shared/vllm
          - name: TRITON_CACHE_DIR
            value: /shared/triton
          envFrom:
          - secretRef:
              name: rayflow-env
              optional: true
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
          volumeMounts:
          - name: shared
            mountPath: /shared
          - name: compute
            mountPath: /etc/rayflow
            readOnly: true
          - name: shm
            mountPath: /dev/shm
          resources:
            limits:
              cpu: '64'
              memory: 512Gi
              nvidia.com/gpu: '8'
            requests:
              cpu: '64'
              memory: 512Gi
              nvidia.com/gpu: '8'
        volumes:
        - name: shared
          persistentVolumeClaim:
            claimName: rayflow-shared
        - name: compute
          configMap:
            name: rayflow-compute
        - name: shm
          emptyDir:
            medium: Memory
            sizeLimit: 16Gi
        restartPolicy: Never
        automountServiceAccountToken: false
        tolerations:
        - key: nvidia.com/gpu
          operator: Exists
          effect: NoSchedule
    resources:
      trainer: '8'
