# One job on a dedicated cluster, which is deleted afterwards. It has the prerequisites of raycluster.yaml, but does not
# need that cluster. The pods must be able to load the model: a Hub id, or a directory on the shared storage
# (--set model=...). Apply job-files.yaml first, if it was written. Otherwise the configuration and its code must be in
# the image (/opt/rayflow), or together on the shared storage (--config /shared/project/mine.yaml).
# The job's log is saved in <runs_dir>/.logs.
# Rendered by `rayflow cluster render` for: sampler 2 x 8 GPUs, reward 1 x 4 GPUs, trainer 1 x 8 GPUs.
apiVersion: ray.io/v1
kind: RayJob
metadata:
  name: rayflow-job
  labels:
    rayflow-cluster: rayflow
spec:
  entrypoint: env -C /opt/rayflow rayflow run jobs/configs/quickstart.yaml --set @/etc/rayflow/compute.yaml --set
    model=HuggingFaceTB/SmolLM2-135M-Instruct
  runtimeEnvYAML: |
    env_vars:
      RAYFLOW_LOG_DIR: /shared/runs/.logs/quickstart
      RAY_JOB_STOP_WAIT_TIME_S: '60'
  metadata:
    rayflow_name: quickstart
    rayflow_root: /shared/runs/quickstart
  submissionMode: K8sJobMode
  backoffLimit: 2
  preRunningDeadlineSeconds: 7200
  shutdownAfterJobFinishes: true
  ttlSecondsAfterFinished: 3600
  submitterPodTemplate:
    metadata:
      labels:
        rayflow-cluster: rayflow
        rayflow-role: submitter
    spec:
      restartPolicy: Never
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 1000
        runAsGroup: 1000
        fsGroup: 1000
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      containers:
      - name: ray-job-submitter
        image: registry.example.com/rayflow:0.8.0-gpu
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
        resources:
          limits:
            cpu: '1'
            memory: 2Gi
          requests:
            cpu: 200m
            memory: 512Mi
  rayClusterSpec:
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
