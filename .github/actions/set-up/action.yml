name: Set up
description: Disk space, system packages, the public data and a Kubernetes API server for the tests.
runs:
  using: composite
  steps:
    - uses: actions/setup-python@v6
      with:
        python-version: "3.11"
    - name: Free disk space  # one slow test installs a second vLLM of 9 GB
      shell: bash
      run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet /usr/local/.ghcup /opt/hostedtoolcache/CodeQL
    - name: Install system packages
      shell: bash
      run: sudo apt-get update && sudo apt-get install --yes g++ libnuma1 libseccomp2
    - name: Fetch what tests would skip without
      shell: bash
      run: |
        python tests/fetch_public_data.py "$RUNNER_TEMP/data"
        "$CONDA/bin/conda" create --yes --quiet --prefix "$RUNNER_TEMP/kubernetes" \
          --override-channels --channel conda-forge kubernetes-server kubernetes-client etcd
        {
          echo "RAYFLOW_TEST_DATA=$RUNNER_TEMP/data"
          echo "RAYFLOW_KUBERAY_SCHEMAS=$RUNNER_TEMP/data/schemas"
          echo "RAYFLOW_KUBERNETES_BIN=$RUNNER_TEMP/kubernetes/bin"
          echo "RAYFLOW_TEST_FETCHED=1"
        } >> "$GITHUB_ENV"
