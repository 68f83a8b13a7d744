# The nightly refresh, on a new cluster each time: a pod creates a RayJob, and exits with its result. It has the
# prerequisites of rayjob.yaml. Recommended over raycronjob.yaml: runs never overlap, and missed runs have a policy.
# To cancel a run, delete its Job (kubectl get jobs), which also deletes the RayJob of the same name. Kubernetes removes
# both after a week, or after three later runs. A refresh that does not succeed fails its Job and is not retried.
# The pod's exit code gives the reason: 3 held back, 4 budget used up, 70 crashed, 75 another refresh was running,
# 124 the deadline has passed or the head did not come up in two hours.
# Rendered by `rayflow cluster render` for: sampler 2 x 8 GPUs, reward 1 x 4 GPUs, trainer 1 x 8 GPUs.
apiVersion: v1
kind: ConfigMap
metadata:
  name: rayflow-refresh
  labels:
    rayflow-cluster: rayflow
data:
  rayjob.yaml: |
    apiVersion: ray.io/v1
    kind: RayJob
    metadata:
      name: NAME-OF-THE-NIGHT
      labels:
        rayflow-cluster: rayflow
      ownerReferences:
      - apiVersion: batch/v1
        kind: Job
        name: NAME-OF-THE-NIGHT
        uid: UID-OF-THE-NIGHT
        blockOwnerDeletion: false
    spec:
      entrypoint: env -C /opt/rayflow rayflow refresh jobs/configs/refresh.yaml --set @/etc/rayflow/compute.yaml --set
        model=HuggingFaceTB/SmolLM2-135M-Instruct --date "$(rayflow schedule day '0 2 * * *' --timezone Etc/UTC --at
        SECONDS-OF-THE-NIGHT)"
      runtimeEnvYAML: "env_vars:\n  RAYFLOW_LOG_DIR: /shared/runs/.logs/preferences\n  RAY_JOB_STOP_WAIT_TIME_S: '60'\n"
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
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: rayflow-refresh
  labels:
    rayflow-cluster: rayflow
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: rayflow-refresh
  labels:
    rayflow-cluster: rayflow
rules:
- apiGroups:
  - ray.io
  resources:
  - rayjobs
  verbs:
  - create
  - get
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: rayflow-refresh
  labels:
    rayflow-cluster: rayflow
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: rayflow-refresh
subjects:
- kind: ServiceAccount
  name: rayflow-refresh
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: rayflow-refresh
  labels:
    rayflow-cluster: rayflow
spec:
  schedule: 0 2 * * *
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  startingDeadlineSeconds: 21600
  successfulJobsHistoryLimit: 3
  failedJobsHistoryLimit: 3
  suspend: false
  jobTemplate:
    metadata:
      labels:
        rayflow-cluster: rayflow
    spec:
      backoffLimit: 6
      podFailurePolicy:
        rules:
        - action: FailJob
          onExitCodes:
            containerName: create
            operator: In
            values:
            - 3
            - 4
            - 70
            - 75
            - 124
      ttlSecondsAfterFinished: 604800
      template:
        metadata:
          labels:
            rayflow-cluster: rayflow
            rayflow-role: submitter
        spec:
          restartPolicy: Never
          automountServiceAccountToken: true
          securityContext:
            runAsNonRoot: true
            runAsUser: 1000
            runAsGroup: 1000
            fsGroup: 1000
            fsGroupChangePolicy: OnRootMismatch
            seccompProfile:
              type: RuntimeDefault
          containers:
          - name: create
            command:
            - /bin/sh
            - -c
            - |
              set -eu
              # A CronJob names its Jobs by their planned times, in minutes since 1970; a Job made by hand is for now.
              now=$(($(date +%s) / 60))
              planned="${JOB_NAME##*-}"
              case "$planned" in "" | 0* | *[!0-9]* | ?????????*) planned=0 ;; esac
              if [ "$planned" -gt "$now" ] || [ "$planned" -lt $((now - 44640)) ]; then planned="$now"; fi
              kubectl get rayjob "$JOB_NAME" > /dev/null 2>&1 ||
                sed -e "s/NAME-OF-THE-NIGHT/$JOB_NAME/" -e "s/UID-OF-THE-NIGHT/$JOB_UID/" -e "s/SECONDS-OF-THE-NIGHT/$((planned * 60))/"     /etc/rayflow-job/rayjob.yaml | kubectl create -f -
              while true; do
                state="$(kubectl get rayjob "$JOB_NAME" -o 'jsonpath={.status.jobDeploymentStatus} {.status.jobStatus}')"
                case "$state" in
                  "Complete SUCCEEDED") echo "RayJob $JOB_NAME succeeded."; exit 0 ;;
                  Complete* | Failed* | ValidationFailed*)
                    echo "RayJob $JOB_NAME ended as: $state"
                    why="$(kubectl get rayjob "$JOB_NAME" -o 'jsonpath={.status.reason} {.status.message}')"
                    printf '%s\n' "$why"
                    # A RayJob has no field for the exit code. Ray's message begins with it, and goes on with the job's log.
                    case "$(printf '%s\n' "$why" | head -n 1)" in
                      *"exit code 3"[,.]*) echo "Result: held back"; exit 3 ;;
                      *"exit code 4"[,.]*) echo "Result: budget used up"; exit 4 ;;
                      *"exit code 75"[,.]*) echo "Result: busy"; exit 75 ;;
                      *DeadlineExceeded*) echo "Result: deadline exceeded"; exit 124 ;;
                      *) echo "Result: crashed"; exit 70 ;;
                    esac ;;
                esac
                sleep "${POLL_SECONDS:-15}"
              done
            env:
            - name: JOB_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['batch.kubernetes.io/job-name']
            - name: JOB_UID
              valueFrom:
                fieldRef:
                  fieldPath: metadata.labels['batch.kubernetes.io/controller-uid']
            - name: HOME
              value: /tmp
            terminationMessagePolicy: FallbackToLogsOnError
            volumeMounts:
            - name: job
              mountPath: /etc/rayflow-job
              readOnly: true
            image: alpine/k8s:1.34.1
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
          serviceAccountName: rayflow-refresh
          volumes:
          - name: job
            configMap:
              name: rayflow-refresh
