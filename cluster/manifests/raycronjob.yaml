# An alternative to cronjob.yaml: the nightly refresh, on a new cluster each time. Alpha: the operator's feature gate
# RayCronJob is off by default. RayCronJob has no concurrency policy and no deadline: runs may overlap, and after a pause
# of the operator, every missed run is started. A job refreshes the date of the latest scheduled time at its submission,
# so a job that is submitted after the next scheduled time refreshes the next date.
# A time zone other than UTC needs KubeRay 1.7 or newer.
# Rendered by `rayflow cluster render` for: sampler 2 x 8 GPUs, reward 1 x 4 GPUs, trainer 1 x 8 GPUs.
apiVersion: ray.io/v1
kind: RayCronJob
metadata:
  name: rayflow-refresh
  labels:
    rayflow-cluster: rayflow
spec:
  schedule: 0 2 * * *
  suspend: false
  jobTemplate:
    entrypoint: env -C /opt/rayflow rayflow refresh jobs/configs/refresh.yaml --set @/etc/rayflow/compute.yaml --set
      model=HuggingFaceTB/SmolLM2-135M-Instruct --date "$(rayflow schedule day '0 2 * * *' --timezone Etc/UTC)"
    runtimeEnvYAML: |
      env_vars:
        RAYFLOW_LOG_DIR: /shared/runs/.logs/preferences
        RAY_JOB_STOP_WAIT_TIME_S: '60'
    metadata:
      rayflow_name: preferences
      rayflow_root: /shared/runs/preferences
    submissionMode: K8sJobMode
    backoffLimit: 0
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
